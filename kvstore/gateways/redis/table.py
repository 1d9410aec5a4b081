"""Lists all Redis commands that run in a transaction, by command group."""

from typing import Final

from kvstore.gateways.redis.collections.groups import COLLECTION_GROUPS
from kvstore.gateways.redis.commands import bits, database, expiry, keyless, keys, lcs, strings
from kvstore.gateways.redis.commands import help as help_texts
from kvstore.gateways.redis.geo import members, search
from kvstore.gateways.redis.hyperloglog import commands as hyperloglog
from kvstore.gateways.redis.notifications.lookups import observed
from kvstore.gateways.redis.streams import administration, claims, delivery, information

_GROUPS: Final = (
    strings.group,
    lcs.group,
    bits.group,
    keys.group,
    expiry.group,
    database.group,
    *COLLECTION_GROUPS,
    administration.group,
    delivery.group,
    claims.group,
    information.group,
    members.group,
    search.group,
    hyperloglog.group,
    keyless.pubsub_group,
    keyless.group,
    help_texts.group,
)
COMMAND_GROUPS: Final = tuple(map(observed, _GROUPS))
