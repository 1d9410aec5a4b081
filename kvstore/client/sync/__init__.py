"""`Client`, the blocking client for threads, on top of `AsyncClient`.

Begin with `threads.py`; `sync_client.py` is generated. `background.py` runs the event loop, and
`handover.py` passes calls to it. `blocking_calls.py` explains the faster path for single keys.
"""
