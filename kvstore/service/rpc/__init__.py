"""The gRPC server of a node: its port, handlers and the limits that callers share."""
