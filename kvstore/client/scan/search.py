"""A page of keys that ends after some time if few keys match, as Redis's SCAN needs."""

from asyncio import get_running_loop
from contextlib import aclosing
from dataclasses import dataclass, replace
from math import inf

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.scan.ranges import parse_range
from kvstore.client.scan.scan import begin_scan, only_key
from kvstore.parsing.glob import KeyPattern


@dataclass(frozen=True, slots=True)
class KeySearch:
    """A search for up to `limit` keys. `prefix`, `start` and `end` are as in a scan."""

    prefix: bytes
    start: bytes
    end: bytes | None
    pattern: KeyPattern | None
    limit: int
    search_s: float
    """How long the search goes on after the first key that it has seen."""


async def search_keys(
    core: ClientCore, prefix: bytes, search: KeySearch, *, needs_ticket: bool
) -> tuple[list[bytes], bytes | None]:
    """Implements `gateway_hooks.search_keys` for a client with `prefix`."""
    pattern = search.pattern
    key_range = parse_range(prefix, search.prefix, search.start, search.end, search.limit + 1)
    key_range.keys_only = True
    key_range.pattern = pattern and replace(pattern, offset=len(prefix) + pattern.offset)
    request = key_range, key_range.cursor()
    scan = begin_scan(core, prefix, only_key, request, needs_ticket=needs_ticket, shows_misses=True)
    keys, until_s, now_s = list[bytes](), inf, get_running_loop().time
    async with aclosing(scan):
        async for key in scan:
            is_late = pattern is not None and not pattern.matches(key) and now_s() > until_s
            if is_late or len(keys) == search.limit:
                return keys, key
            until_s = until_s if keys else now_s() + search.search_s
            keys.append(key)
    return keys, None
