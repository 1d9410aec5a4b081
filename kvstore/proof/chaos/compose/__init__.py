"""Chaos runs on containers, which Docker Compose starts."""
