"""The KV service: batches from our clients, and plain calls from other gRPC clients.

Begin with `kv_service.py`, then `batch.py`.
"""
