"""The plumbing of a node's gRPC server: RPC dispatch (`handlers.py`) and sockets
(`listener.py`)."""
