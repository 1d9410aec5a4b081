"""Commands that run nodes and inspect their data."""
