"""What simulated processes run on: virtual time, event loops, disks, engines and the network.

Begin with `kernel.py`, the scheduler, and `process_loop.py`, the event loop of one process.
"""
