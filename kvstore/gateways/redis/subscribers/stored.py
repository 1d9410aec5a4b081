"""Reads and writes the keys that hold the counts of subscribers.

An *owner* is one login of one gateway. A *topic* is a channel or a pattern, after a byte that says
which. Every change to an owner's counts is a transaction that checks and replaces its lease, so the
owner notices if anybody else has changed them.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import islice, product
from typing import Final

from kvstore.gateways.redis.core.store import KEY_BYTES_MAX, UserStore
from kvstore.gateways.redis.notifications.channels import GATEWAY_STATE

CHANNEL: Final = b"c"
PATTERN: Final = b"p"
OWNER_BYTES: Final = 24
BATCH_TOPICS: Final = 200
"""The most topics in one transaction. Even the longest then fit into one entry of the log."""
ENDED: Final = b"ended"
"""The value of a lease whose counts are being removed."""
_KEYS_PER_READ: Final = 1024


class StoredCounts:
    """One user's access to the leases and counts of all owners."""

    def __init__(self, store: UserStore, cluster_id: str) -> None:
        self.store = store
        self.prefix = store.layout.channel(GATEWAY_STATE)
        self.counts_prefix = self.prefix + b"count/"
        self.leases_prefix = self.prefix + b"lease/"
        self.lease_start = cluster_id.encode() + b" "
        """How a valid lease begins. A copy in a restored cluster or a standby is thus void."""

    @property
    def may_read(self) -> bool:
        """Whether the user's role covers reading all counts."""
        return self.store.rights.may_read_all(self.prefix)

    @property
    def may_write(self) -> bool:
        """Whether the user's role covers storing and removing counts."""
        return self.may_read and self.store.rights.may_write_all(self.prefix)

    def fits(self, topic: bytes) -> bool:
        """Returns whether `topic` is short enough to be part of a key."""
        return len(self.counts_prefix) + OWNER_BYTES + len(topic) <= KEY_BYTES_MAX

    def split(self, key: bytes) -> tuple[bytes, bytes]:
        """Returns the owner and the topic in the key of a count."""
        rest = key.removeprefix(self.counts_prefix)
        return rest[:OWNER_BYTES], rest[OWNER_BYTES:]

    async def leases(self) -> dict[bytes, bytes]:
        """Returns the value of each owner's lease."""
        scan = self.store.client.scan(prefix=self.leases_prefix)
        return {key.removeprefix(self.leases_prefix): value async for key, value in scan}

    async def lease_of(self, owner: bytes) -> bytes | None:
        """Returns the value of the lease of `owner`, if it has one."""
        return await self.store.client.get(self.leases_prefix + owner)

    async def owners(self) -> list[bytes]:
        """Returns the owners whose counts are valid, or none if the user may not read them."""
        leases = await self.leases() if self.may_read else {}
        return [owner for owner, value in leases.items() if value.startswith(self.lease_start)]

    async def topics(self, owner: bytes, start: bytes = b"") -> list[bytes]:
        """Returns the topics of `owner` that begin with `start`."""
        if not self.fits(start):
            return []
        scan = self.store.client.scan_keys(prefix=self.counts_prefix + owner + start)
        return [self.split(key)[1] async for key in scan]

    async def sums(self, owners: Iterable[bytes], topics: Iterable[bytes]) -> Counter[bytes]:
        """Returns how many subscribers `owners` have together, for each of `topics`."""
        pairs, sums = product(owners, set(filter(self.fits, topics))), Counter[bytes]()
        while keys := [self.counts_prefix + o + t for o, t in islice(pairs, _KEYS_PER_READ)]:
            for key, value in (await self.store.client.get_many(sorted(keys))).items():
                sums[self.split(key)[1]] += parse_count(value)
        return sums

    async def change(
        self, owner: bytes, old: bytes | None, new: bytes | None, counts: Mapping[bytes, int]
    ) -> None:
        """Stores `counts` and the lease `new`. Raises TransactionConflict unless the lease is
        `old`. None stands for no lease."""
        lease = self.leases_prefix + owner
        async with self.store.client.begin() as txn:
            txn.expect(lease, old)
            for topic, count in counts.items():
                if count:
                    txn.put(self.counts_prefix + owner + topic, b"%d" % count)
                else:
                    txn.delete(self.counts_prefix + owner + topic)
            if new is None:
                txn.delete(lease)
            else:
                txn.put(lease, new)

    async def remove(self, owner: bytes, lease: bytes) -> None:
        """Deletes the counts and the `lease` of `owner`. Raises TransactionConflict if the owner
        writes meanwhile."""
        await self.change(owner, lease, ENDED, {})
        topics = iter(await self.topics(owner))
        while counts := dict.fromkeys(islice(topics, BATCH_TOPICS), 0):
            await self.change(owner, ENDED, ENDED, counts)
        await self.change(owner, ENDED, None, {})


def parse_count(value: bytes | None) -> int:
    """Returns the number in the value of a count, or 0 if it has none."""
    return int(value) if value and value.isdigit() and len(value) < 10 else 0


def topic_of(name: bytes, *, is_pattern: bool) -> bytes:
    """Returns the topic for the stored name of a channel, or for a pattern."""
    return (PATTERN if is_pattern else CHANNEL) + name
