"""Continuously replicates the keys of one cluster to another, and compares the two clusters.

This package is a layer on the public client: nodes know nothing of mirrors. Read `mirror` first.
"""
