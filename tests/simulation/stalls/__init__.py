"""What callers notice of planned operations, in virtual time."""
