"""The HTTP gateway of `kvstore http`: a stateless layer on `AsyncClient` (docs/use/http.md).

`server` and `connection` handle the sockets, and `app` checks and routes each request. `keys`,
`listing`, `transaction` and `watch` serve the routes, which `openapi` describes. `readiness` and
`probes` notice when the gateway is cut off.
"""
