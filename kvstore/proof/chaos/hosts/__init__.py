"""Hosts made of network namespaces, each with a real TCP stack, and the faults between them.

`kvstore chaos --network namespaces`, the tests in tests/network and `make bench-faults` use them.
Begin with `network.py`. `throttle.py` starves a host's process of CPU time, and needs no namespace.
"""
