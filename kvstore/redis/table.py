"""The table of all commands that run in a transaction."""

from __future__ import annotations

from typing import Final

from kvstore.redis.collections.groups import COLLECTION_GROUPS
from kvstore.redis.commands import expiry, keys, strings
from kvstore.redis.commands.missing import MISSING
from kvstore.redis.core.command import Table

GROUPS: Final = (strings.group, keys.group, expiry.group, *COLLECTION_GROUPS)

TABLE: Final = Table(GROUPS, MISSING)
