"""Streams between nodes, which carry the Raft messages of all groups.

`peer_transport.py` sends, `peer_service.py` receives, and `handshake.py` decides whom to accept.
"""
