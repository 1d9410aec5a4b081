"""Keeps a standby cluster at a recent state of another cluster, and switches over to the standby.

This package is a layer on the client: nodes know nothing of mirrors. Read `mirror` first.
"""
