"""`kvstore copy`: reads one moment of a prefix into a temporary file, checks it, and writes it."""
