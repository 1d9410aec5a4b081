"""Keeps a slow disk from holding up the event loop.

Threads read keys ahead, and reads of ranges take turns within a budget of time.

While timed samples find the disk slow (storage/engine/disk_latency.py), gets and committed entries
wait until threads have brought their records into the block cache (reads/read_gate.py,
storage/apply/cold_reads.py, prefetch.py). A leader does this for a write before it proposes the
write (write_gate.py), because linearizable gets wait for all committed entries. Meanwhile the small
writes of other sessions overtake a bulk write. Scans stay on the event loop, and take turns of
about 10 ms (range_reads.py).
"""
