"""The judge: checks whether what clients observed meets kvstore's consistency guarantees.

It knows nothing about clusters, only about histories: the requests of clients, their responses, and
the times of both. Begin with `operation.py` for the input, and `judge.py` for the entry point.
"""
