"""The KV service: batches from our clients, and gateway calls from other gRPC clients."""
