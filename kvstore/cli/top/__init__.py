"""`kvstore top`, the live view for terminals."""
