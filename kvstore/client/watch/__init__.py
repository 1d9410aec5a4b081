"""Watches: the changes of keys, polled from the nodes once for all watches of a client."""
