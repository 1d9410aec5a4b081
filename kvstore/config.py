"""The import path under which the manual of release 0.1.0 names `NodeSettings`."""

from kvstore.node.settings.settings import NodeSettings

__all__ = ["NodeSettings"]
