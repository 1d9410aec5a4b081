"""Keeps the pages of large Redis collections in the partitions of their new keys.

A collection's id has the hash tag of its key, and is part of the keys of its pages. A new prefix
changes that tag, so the collection gets the id that a gateway would give it there.
"""

import re
from typing import Final

from kvstore.console.printing import shortened
from kvstore.datatools.bulk.special_keys import collection_id_in
from kvstore.datatools.copying.stage import Stage
from kvstore.errors import ConfigurationError
from kvstore.gateways.redis.core.layout import pack_value, unpack_value
from kvstore.gateways.redis.tree import layout
from kvstore.gateways.redis.tree.root import decode_root

_DATABASE_END: Final = re.compile(rb"\d/\Z")
_PARTS: Final = (layout.PAGES, layout.REGISTRY, layout.GARBAGE, layout.LEASES)


def move_collections(stage: Stage) -> None:
    """Gives each collection its new id. Raises ConfigurationError if no gateway could read it."""
    for entry in stage.sweeper_keys():
        database, is_registry, old_id = entry.partition(layout.REGISTRY)
        if not (is_registry and old_id.startswith(b"{")) or layout.GARBAGE + b"{" in database:
            continue
        location = layout.RootLocation(database, stage.value(entry))
        key = database + location.key
        if collection_id_in(value := stage.value(key)) != old_id:
            continue  # the collection was deleted, and the target's sweeper will delete its pages
        if not _DATABASE_END.search(database):
            raise ConfigurationError(
                f"the Redis collection {shortened(key)} would lie in no database; copy a gateway's"
                " whole prefix, or end --to-prefix in the number of a database, as in shop/0/"
            )
        if (new_id := _id_at(location, old_id)) != old_id:
            kind, payload = unpack_value(value)
            root = decode_root(payload)
            root.id = new_id
            stage.set_value(key, pack_value(kind, root.encode()))
            for part in _PARTS:
                stage.rename(database + part + old_id, database + part + new_id)


def _id_at(location: layout.RootLocation, old_id: bytes) -> bytes:
    """Keeps the random part of the id, so that a repeated copy writes the same keys."""
    fresh = layout.new_collection_id(location)
    return fresh.replace(fresh.rpartition(b"}")[2], old_id.rpartition(b"}")[2])
