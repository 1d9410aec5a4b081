"""`kvstore import redis://…`: copies a running Redis or Valkey into the gateway's layout.

`source` reads the server, and `target` writes with the gateway's own code. `copier` brings the
keys that differ across, and `deletions` follows the server's deletes. Both change a key only
if `journal` proves that nobody but an import has written it.
"""
