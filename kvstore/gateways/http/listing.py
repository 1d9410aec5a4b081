"""Lists keys page by page, at /v1/kv."""

import asyncio
from contextlib import aclosing
from typing import Any

from starlette.responses import Response

from kvstore import AsyncScan, InvalidArgument, Record
from kvstore.codec.routing import partition_for, routing_key
from kvstore.codec.text import to_json
from kvstore.gateways.http.exchange import Exchange
from kvstore.gateways.http.limits import PAGE_BYTES_MAX, PAGE_KEYS_DEFAULT, PAGE_KEYS_MAX
from kvstore.gateways.http.logins import Login
from kvstore.gateways.http.responses import encode_json


async def list_keys(exchange: Exchange, login: Login) -> Response:
    """Responds with one page of keys, and with the cursor of the next page if there is one."""
    given = exchange.parameters("prefix", "match", "limit", "cursor", "separator")
    parameters = {name: text for name, text in given.items() if text}  # libraries send "" for none
    limit, cursor = _limit(parameters.get("limit")), parameters.get("cursor")
    arguments: dict[str, Any] = {
        "prefix": parameters.get("prefix"),
        "match": parameters.get("match"),
        "cursor": None if cursor is None else cursor.decode("latin-1"),
        "limit": limit + 1,  # the extra key shows whether another page follows
    }

    def scan() -> AsyncScan[Any]:
        if "separator" in parameters:
            return login.client.scan_keys(separator=parameters["separator"], **arguments)
        return login.client.scan_records(**arguments)

    async def read() -> Response:
        partition = partition_of_prefix(parameters.get("prefix", b""), login)
        async with exchange.capacity.scans.turn(partition), aclosing(scan()) as entries:
            return Response(
                await _page(entries, limit, login, exchange.capacity.search_s),
                media_type="application/json",
            )

    return await exchange.within_memory(read)


def partition_of_prefix(prefix: bytes, login: Login) -> int | None:
    """Returns the partition of a prefix that has a hash tag; None for any other prefix."""
    return partition_for(prefix, login.partitions) if routing_key(prefix) != prefix else None


def encode_item(key: bytes, value: bytes, etag: str) -> bytes:
    """Returns the JSON object for a key in a listing or a watch."""
    return encode_json({"key": to_json(key), "value": to_json(value), "etag": etag})


async def _page(
    scan: AsyncScan[bytes | tuple[bytes, Record]], limit: int, login: Login, search_s: float
) -> bytes:
    """Returns up to `limit` entries as JSON, or those that a search of `search_s` has found."""
    items: list[bytes] = []
    size, cursor = 0, None
    try:
        async with asyncio.timeout(search_s) as search:
            async for entry in scan:
                if cursor is not None:
                    break  # another page follows
                items.append(_item_of(entry, login))
                size += len(items[-1])
                if len(items) == limit or size >= PAGE_BYTES_MAX:
                    cursor = scan.cursor
            else:
                cursor = None
    except TimeoutError:
        if not search.expired():
            raise
        cursor = scan.cursor
    return b'{"items":[%b],"cursor":%b}\n' % (b",".join(items), encode_json(cursor))


def _item_of(entry: bytes | tuple[bytes, Record], login: Login) -> bytes:
    if isinstance(entry, bytes):
        return encode_json({"key": to_json(entry)})
    key, record = entry
    return encode_item(key, record.value, login.etags.format(record.mod_revision))


def _limit(text: bytes | None) -> int:
    if text is None:
        return PAGE_KEYS_DEFAULT
    if not (text.isdigit() and len(text) < 10 and 1 <= int(text) <= PAGE_KEYS_MAX):
        raise InvalidArgument(f"limit must be 1 to {PAGE_KEYS_MAX}; use the cursor for more keys")
    return int(text)
