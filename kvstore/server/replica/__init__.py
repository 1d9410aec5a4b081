"""The host, which runs all Raft replicas of a node together.

Each iteration of its main loop, a *round*, processes everything that has arrived for all groups.

Read requests.py, replica.py, context.py, part.py, proposer.py, parts.py, rounds.py and host.py, in
this order. Entries reach the disk through log/log_pipeline.py and the state machine through
apply_queue.py. The packages reads/, snapshot/, watch/ and scrub/ build on these.
"""
