"""Parses what users type: addresses, sizes, times and lists. Suggests fixes for typos."""
