"""Reads what users give: addresses, sizes, lists and small files. Suggests fixes for typos."""
