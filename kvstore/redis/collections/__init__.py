"""The commands on hashes, lists, sets, sorted sets and streams."""
