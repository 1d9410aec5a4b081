"""The state machine: applies committed log entries to the state.

Begin with applier.py. It uses simple_writes.py for puts and deletes, and changes.py for the rest.
"""
