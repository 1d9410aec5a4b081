"""Checks conditions, and then puts and deletes keys atomically, at /v1/txn."""

import json
from collections.abc import Iterator
from typing import Any

from starlette.responses import Response

from kvstore import Compare, ConditionFailed, Delete, InvalidArgument, Put
from kvstore.codec.change import TTL_MS_MAX
from kvstore.codec.text import from_json
from kvstore.gateways.http.etags import ANY, ETags, parse_etags
from kvstore.gateways.http.exchange import Exchange
from kvstore.gateways.http.limits import TRANSACTION_BYTES_MAX, TRANSACTION_ITEMS_MAX
from kvstore.gateways.http.logins import Login

Fields = dict[str, Any]


async def run_transaction(exchange: Exchange, login: Login) -> Response:
    """Applies all writes of the body if all its conditions hold."""
    exchange.parameters()
    body = await exchange.body(TRANSACTION_BYTES_MAX, "a transaction")
    try:
        conditions, writes = _parse(body, login.etags)
    except RecursionError:
        raise InvalidArgument("the JSON is nested too deeply") from None
    except (json.JSONDecodeError, UnicodeDecodeError) as problem:
        raise InvalidArgument(f"the body is not JSON: {problem}") from None
    except ValueError as problem:
        raise InvalidArgument(str(problem)) from None
    if not await login.client.transaction(conditions, writes):
        raise ConditionFailed("a condition does not hold: read the keys again")
    return Response(None, 204)


def _parse(body: bytes, etags: ETags) -> tuple[list[Compare], list[Put | Delete]]:
    document = json.loads(body, object_pairs_hook=_without_repeats)
    _check_fields(document, "the transaction", "if", "put", "delete")
    writes: list[Put | Delete] = [_put(*each) for each in _items(document, "put", "value", "ttl")]
    writes += [Delete(key) for _, key, _ in _items(document, "delete")]
    if len({write.key for write in writes}) < len(writes):
        raise ValueError("a key is written twice: put or delete each key once")
    conditions = [
        compare
        for each in _items(document, "if", "etag", "exists", "value")
        for compare in _comparisons(*each, etags)
    ]
    if not conditions and not writes:
        raise ValueError('the transaction is empty: give "if", "put" or "delete"')
    return conditions, writes


def _items(document: Fields, name: str, *known: str) -> Iterator[tuple[str, bytes, Fields]]:
    """Yields for each item of the list `name` its place for errors, its key, and its fields."""
    items = document.get(name, [])
    if items is None and name != "if":  # conditions that are missing by mistake would overwrite
        return
    if not isinstance(items, list) or len(items) > TRANSACTION_ITEMS_MAX:
        raise ValueError(f'"{name}" must be a list of at most {TRANSACTION_ITEMS_MAX} objects')
    for number, item in enumerate(items):
        place = f"{name}[{number}]"
        _check_fields(item, place, "key", *known)
        yield place, _pop_bytes(item, place, "key"), item


def _pop_bytes(fields: Fields, place: str, name: str) -> bytes:
    if name not in fields:
        raise ValueError(f'{place} lacks the field "{name}"')
    return from_json(fields.pop(name), f"{place}.{name}")


def _put(place: str, key: bytes, fields: Fields) -> Put:
    ttl, ttl_max = fields.get("ttl"), TTL_MS_MAX // 1000
    value = _pop_bytes(fields, place, "value")
    if ttl == "keep":
        return Put(key, value, keep_ttl=True)
    if ttl is not None and not (type(ttl) in (int, float) and 0 < ttl <= ttl_max):
        seconds = f"a number of seconds above 0 and at most {ttl_max}"
        raise ValueError(f'{place}.ttl must be {seconds}, or "keep"')
    return Put(key, value, ttl=ttl)


def _comparisons(place: str, key: bytes, fields: Fields, etags: ETags) -> list[Compare]:
    match [each for each in fields.items() if each[1] is not None] or list(fields.items()):
        case [("exists", bool(exists))]:
            return [Compare.exists(key) if exists else Compare.absent(key)]
        case [("value", text)]:  # an absent key would compare as the empty value
            value = from_json(text, f"{place}.value")
            return [Compare.exists(key), Compare.value(key, "==", value)]
        case [("etag", text)] if text != ANY:
            etag, *others = parse_etags(f"{place}.etag", text)
            if not others:
                return [Compare.mod_revision(key, "==", etags.revision(etag))]
    raise ValueError(f'{place} needs exactly one of: an "etag", a "value", or a boolean "exists"')


def _check_fields(value: object, place: str, *known: str) -> None:
    takes = ", ".join(f'"{name}"' for name in known)
    if not isinstance(value, dict):
        raise ValueError(f"{place} must be an object, which takes {takes}")
    if unknown := value.keys() - known:
        raise ValueError(f"{place} has the unknown field {min(unknown)[:100]!r}; it takes {takes}")


def _without_repeats(pairs: list[tuple[str, Any]]) -> Fields:
    """Builds a JSON object. A repeated field would silently replace a condition."""
    fields = dict(pairs)
    if len(fields) < len(pairs):
        raise ValueError("an object has the same field twice")
    return fields
