"""The applied state of a partition: records, sessions, TTLs, history and transaction locks.

Begin with partition_state.py, which ties the other modules together.
"""
