"""The commands on strings, keys and the database as a whole."""
