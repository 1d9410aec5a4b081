"""HyperLogLogs: strings in the format of Redis that estimate a number of distinct elements."""
