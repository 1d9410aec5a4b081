"""Commands that import, export, back up and restore.

`transfer.py` and `backup.py` define the commands. `row_reader.py` and `row_writer.py` handle the
file formats, and `importer.py` writes rows to the cluster.
"""
