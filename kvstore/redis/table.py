"""Lists all Redis commands that run in a transaction, by command group."""

from __future__ import annotations

from typing import Final

from kvstore.redis.collections.groups import COLLECTION_GROUPS
from kvstore.redis.commands import bits, database, expiry, keyless, keys, lcs, strings

COMMAND_GROUPS: Final = (
    strings.group,
    lcs.group,
    bits.group,
    keys.group,
    expiry.group,
    database.group,
    *COLLECTION_GROUPS,
    keyless.pubsub_group,
    keyless.group,
)
