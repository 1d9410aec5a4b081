"""A node's applied state: the storage engine, and the state machine on top of it. Synchronous.

Read engine/engine.py (the interface), engine/keys.py (the key layout), state/partition_state.py
(reads), apply/applier.py (writes) and apply/meta_machine.py (the meta group), in this order.
"""
