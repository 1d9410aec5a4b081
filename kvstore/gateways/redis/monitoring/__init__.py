"""What monitoring tools ask for beyond counters: key counts, expiries and the slow log."""
