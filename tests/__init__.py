"""The tests of kvstore."""
