"""Sends, receives and installs the snapshots that bring a replica up to date.

A snapshot passes through sender.py, receiver.py and installer.py, in this order.
"""
