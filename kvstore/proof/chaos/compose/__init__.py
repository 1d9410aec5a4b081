"""Chaos runs on containers, which Docker Compose starts.

A run never starts the user's compose file. It reads the file (`users_file.py`), finds the nodes in
it (`nodes.py`), and writes a project of its own from the settings that are allowed (`project.py`).
"""
