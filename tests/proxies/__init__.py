"""Clients in Python, Node.js and Go under faults, directly and behind proxies."""
