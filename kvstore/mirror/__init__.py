"""Keeps the keys of one cluster up to date in another one, and compares the two.

This package is a layer on the public client: nodes know nothing of mirrors. Read `mirror` first.
"""
