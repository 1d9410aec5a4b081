"""The host, which runs all Raft replicas of a node together.

It works in *rounds*: each is one pass over everything that has arrived, for all groups.

Read requests.py, replica.py, context.py, part.py, proposer.py, rounds.py and host.py, in this
order. Entries reach the disk through log/log_pipeline.py and the state machine through
apply_queue.py. The packages reads/, snapshot/, watch/ and scrub/ build on these.
"""
