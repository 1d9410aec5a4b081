"""Parses what users type: addresses, sizes, times, lists and globs. Suggests fixes for typos."""
