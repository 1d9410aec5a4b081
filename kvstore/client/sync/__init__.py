"""`Client`, the blocking client for threads, on top of `AsyncClient`."""
