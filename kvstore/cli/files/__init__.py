"""Commands that import, export and mirror.

`transfer.py` and `mirror.py` define the commands. `row_reader.py` and `row_writer.py` handle the
file formats, and `importer.py` writes rows to the cluster.
"""
