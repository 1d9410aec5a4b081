"""The geo commands, which keep positions as the scores of a sorted set."""
