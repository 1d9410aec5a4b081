"""Byte formats that several packages share: commands, records, scans and results. No I/O.

The formats are not protobuf, because they are also stored on disk. Whole lists are encoded and
decoded in one call, and a node forwards and returns them without parsing them. Start with
byteslist.py, then command.py, record.py and results.py.
"""
