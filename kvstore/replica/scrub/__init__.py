"""Scrubs: replicas compare hashes of their states to find silent damage."""
