"""Tells what a cluster holds, apart from the keys that running Redis gateways keep for each other.

A gateway writes such keys as soon as it has a subscriber, even before a restore or a mirror starts.
"""

from contextlib import aclosing

from kvstore import AsyncClient
from kvstore.datatools.bulk.rows import is_gateway_state


async def first_key(client: AsyncClient, prefix: bytes = b"", *, but: bytes = b"") -> bytes | None:
    """Returns the first key with `prefix` other than `but`, if there is one."""
    async with aclosing(client.scan_keys(prefix=prefix)) as keys:
        async for key in keys:
            if key != but and not is_gateway_state(key):
                return key
    return None


async def count_keys(client: AsyncClient, *, expected: int) -> int:
    """Returns the number of keys. Up to `expected`, it may include those of gateways."""
    if (count := await client.count()) > expected:
        count = 0
        async for key in client.scan_keys():
            count += not is_gateway_state(key)
    return count
