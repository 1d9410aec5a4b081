"""Locks with fencing tokens, and the queues of their waiters.

Start with `lock`, which has Lock. `lock_wait` acquires a lock, `lock_queue` defines how waiters are
stored, and `lock_events` notifies a waiter of its turn. `campaign` elects leaders with a lock, and
`registration` keeps a key alive in the same way as a lock. `listing` finds the held locks.
"""
