"""The table of all commands that run in a transaction."""

from __future__ import annotations

from typing import Final

from kvstore.redis.collections.groups import COLLECTION_GROUPS
from kvstore.redis.commands import bits, database, expiry, keyless, keys, lcs, strings
from kvstore.redis.commands.missing import UNSUPPORTED
from kvstore.redis.core.command import CommandTable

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

COMMAND_TABLE: Final = CommandTable(COMMAND_GROUPS, UNSUPPORTED)
