"""Polls a cluster for `kvstore dashboard` and `kvstore top`, and serves the dashboard's page.

Begin with `observer.py` for the data, and `server.py` for the page.
"""
