"""gRPC directly on the event loop: as much of HTTP/2 as nodes and clients need, without threads.

It speaks the standard gRPC wire format (github.com/grpc/grpc, doc/PROTOCOL-HTTP2.md) over HTTP/2
(RFC 9113), so the peer may be any other implementation. docs/internals/format-wire.md has the
details.

Begin with `connection`, the connection logic common to both ends. The client side is in `calls` and
`dialer`, and the server side in `serving` and `served_call`. `blocking` is a client without
asyncio.

We implement a small part of HTTP/2. `h2` and `grpclib` implement all of it in Python, at the cost
of an object per frame, a state machine per stream and a task per call. The library `hpack` decodes
the headers of other clients.
"""
