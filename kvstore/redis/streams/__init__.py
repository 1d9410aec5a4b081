"""The consumer groups of streams: how they are stored, and their commands."""
