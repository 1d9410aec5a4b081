"""The gRPC services of a node, and its streams to its peers.

Begin with `rpc/handlers.py`, which all calls share, and `kv/kv_service.py`. `admin/` serves
operators, `peer/` serves other nodes, `auth/` checks callers, and `server.py` owns the port.

Forwarded calls avoid unresponsive peers. A paused node still accepts bytes, so a write sent to it
would have an unknown outcome. A node's internal client, which routes the calls of plain gRPC
clients, therefore consults the failure detector and refuses such a write as definitely not applied.
"""
