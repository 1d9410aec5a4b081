"""Imports and exports of files.

`row_reader.py` and `row_writer.py` handle the file formats, `importer.py` writes rows to the
cluster, and `exporter.py` reads them from the cluster.

An import guesses nothing that changes bytes. It stops, and names an option instead.
"""
