"""The client library: `AsyncClient` for asyncio and `Client` for threads.

Start with `async_keys`, `async_reader` and `async_client`, which define most of the public API.
`dispatch` batches operations by partition and routes them to nodes, over the connections in
`transport`. `scan`, `txn`, `watch`, `cache`, `lock` and `admin` each implement one feature on top
of that. `sync` contains `Client`, which is generated from `AsyncClient`.

Many timeouts depend on each other. tests/client/test_time_constants.py lists and checks their
order.
"""
