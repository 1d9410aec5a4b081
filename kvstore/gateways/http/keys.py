"""Reads, writes, deletes and locks one key, at /v1/kv/KEY or /v1/key?key=KEY.

There is no increment or append, because HTTP clients and proxies resend requests.
"""

import re
from typing import Any, Final

from starlette.responses import Response

from kvstore import ConditionFailed, InvalidArgument
from kvstore.codec.routing import partition_for
from kvstore.gateways.http import terraform
from kvstore.gateways.http.etags import ANY, parse_etags
from kvstore.gateways.http.exchange import Exchange, percent_decoded
from kvstore.gateways.http.limits import SMALL_BYTES
from kvstore.gateways.http.logins import Login
from kvstore.gateways.http.responses import Refusal

KEY_PATH: Final = b"/v1/kv/"
_SECONDS: Final = re.compile(rb"[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_REWRITTEN_SEGMENTS: Final = frozenset((b"", b".", b".."))


async def get_key(exchange: Exchange, login: Login) -> Response:
    """Responds with the value and its ETag."""
    key, _ = _key_and_parameters(exchange)
    required, excluded = _conditions(exchange)

    async def read() -> Response:
        async with exchange.capacity.reads.turn(partition_for(key, login.partitions)):
            record = await login.client.get_record(key)
        if record is None:
            raise Refusal(404, "the key does not exist")
        etag = login.etags.format(record.mod_revision)
        if required and ANY not in required and etag not in required:
            raise _condition_failed(exists=True)
        if ANY in excluded or etag in excluded:
            return Response(None, 304, {"etag": etag})
        return Response(record.value, 200, {"etag": etag}, "application/octet-stream")

    return await exchange.within_memory(read)


async def put_key(exchange: Exchange, login: Login) -> Response:
    """Stores the body, and responds with its ETag."""
    key, parameters = _key_and_parameters(exchange, "ttl", "ID")
    options, lock_id = _write_condition(exchange, login), parameters.get("ID")
    if lock_id is not None and (options or "ttl" in parameters):
        raise InvalidArgument("a write with a lock's ID takes no ttl and no condition")
    if (ttl := parameters.get("ttl")) == b"keep":
        options["keep_ttl"] = True
    elif ttl is not None:
        if not _SECONDS.fullmatch(ttl):
            raise InvalidArgument("ttl must be a number of seconds, such as 60 or 0.5, or keep")
        options["ttl"] = float(ttl)

    async def fetch_limit() -> int:  # `kvstore configure` may have raised it
        login.value_bytes_max = (await login.client.cluster_map()).settings.value_bytes_max
        return login.value_bytes_max

    value = await exchange.body(login.value_bytes_max, "a value in this cluster", fetch_limit)
    if lock_id is not None:
        return await terraform.put_as_holder(login.client, key, value, lock_id)
    try:
        revision = await login.client.put(key, value, **options)
    except ConditionFailed as problem:
        raise _condition_failed(exists=problem.revision > 0) from None
    return Response(None, 204, {"etag": login.etags.format(revision)})


async def delete_key(exchange: Exchange, login: Login) -> Response:
    """Deletes the key. An absent key is no error, so that a retry succeeds."""
    key, _ = _key_and_parameters(exchange)
    options = _write_condition(exchange, login)
    must_exist = options.pop("if_exists", False)
    try:
        existed = await login.client.delete(key, **options)
    except ConditionFailed as problem:
        raise _condition_failed(exists=problem.revision > 0) from None
    if must_exist and not existed:
        raise _condition_failed(exists=False)
    return Response(None, 204)


async def change_lock(exchange: Exchange, login: Login) -> Response:
    """Serves Terraform's methods LOCK and UNLOCK."""
    key, _ = _key_and_parameters(exchange)
    if any(_conditions(exchange)):
        raise InvalidArgument(f"{exchange.method} takes no condition")
    change = terraform.lock if exchange.method == "LOCK" else terraform.unlock
    return await change(login.client, key, await exchange.body(SMALL_BYTES, "a lock"))


def _condition_failed(*, exists: bool) -> ConditionFailed:
    state = "read the key for its current ETag" if exists else "the key does not exist"
    return ConditionFailed(f"the condition does not hold: {state}")


def _key_and_parameters(exchange: Exchange, *known: str) -> tuple[bytes, dict[str, bytes]]:
    if not exchange.path.startswith(KEY_PATH):
        parameters = exchange.parameters("key", *known)
        if "key" not in parameters:
            raise InvalidArgument("the key is missing: use /v1/key?key=KEY")
        return parameters["key"], parameters
    key = percent_decoded(exchange.path.removeprefix(KEY_PATH))
    if not _REWRITTEN_SEGMENTS.isdisjoint(key.split(b"/")):
        raise InvalidArgument(
            "the path has an empty, . or .. segment, which clients and proxies rewrite: use"
            " /v1/key?key=KEY for such a key, or /v1/kv?prefix=PREFIX to list keys"
        )
    return key, exchange.parameters(*known)


def _conditions(exchange: Exchange) -> tuple[list[str], list[str]]:
    """Returns the ETags of If-Match and of If-None-Match."""
    required, excluded = exchange.headers.get("if-match"), exchange.headers.get("if-none-match")
    return (
        [] if required is None else parse_etags("If-Match", required),
        [] if excluded is None else parse_etags("If-None-Match", excluded),
    )


def _write_condition(exchange: Exchange, login: Login) -> dict[str, Any]:
    """Returns the request's condition as arguments of `put`."""
    match _conditions(exchange):
        case [], []:
            return {}
        case ["*"], []:
            return {"if_exists": True}
        case [etag], []:
            return {"if_revision": login.etags.revision(etag)}
        case [], ["*"] if exchange.method == "PUT":
            return {"if_absent": True}
    raise InvalidArgument(
        "a write takes one condition: If-Match with one ETag or *, or for PUT If-None-Match: *"
    )
