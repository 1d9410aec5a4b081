"""The network protocol of nodes and clients: gRPC and its messages.

`http2/` implements gRPC, and `wire/` converts protobuf messages. `methods` names the RPCs, and
`status` has the status codes and the error of a failed call.
"""
