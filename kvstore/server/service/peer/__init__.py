"""Streams between nodes, which carry the Raft messages of all groups.

`peer_transport.py` sends in the order that `send_queue.py` decides, `peer_service.py` receives, and
`handshake.py` decides whom to accept.
"""
