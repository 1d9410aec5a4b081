"""The gRPC services of a node, and its streams to its peers.

Begin with `rpc/handlers.py`, which all calls share, and `kv/kv_service.py`. `admin/` serves
operators, `peer/` serves other nodes, `auth/` checks callers, and `server.py` owns the port.
"""
