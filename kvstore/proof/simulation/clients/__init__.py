"""The simulated clients, and the journal of their operations.

`client.py` generates the basic load. `worker.py` adds client processes that come and go, and that
run the workloads of `kvstore chaos`.
"""
