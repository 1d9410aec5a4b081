"""Sends, receives and installs the snapshots that bring a replica up to date.

A snapshot passes through reader.py, sender.py, receiver.py, writer.py and installer.py, in this
order. partials.py keeps the data of interrupted snapshots.
"""
