"""Compares the placement of data with other consistent hashing methods."""
