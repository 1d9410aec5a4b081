"""Locks a key for Terraform's HTTP backend, and writes it on behalf of the lock's holder.

The lock of the key KEY is the key KEY.lock, whose value is the JSON in which Terraform describes
its run. Terraform cannot renew a lock, so a lock has no TTL.
"""

import json
from typing import Final

from starlette.responses import Response

from kvstore import AsyncClient, Compare, ConditionFailed, Delete, Get, InvalidArgument, Put, Record

_LOCK_SUFFIX: Final = b".lock"


async def lock(client: AsyncClient, key: bytes, holder: bytes) -> Response:
    """Stores `holder` as the lock of `key`, unless another run has it. Safe to repeat."""
    name, own_id = key + _LOCK_SUFFIX, _required_id(holder)
    result = await client.transaction([Compare.absent(name)], [Put(name, holder)], [Get(name)])
    (found,) = result.results
    if isinstance(found, Record) and _id_in(found.value) != own_id:
        return _locked_by(found.value)
    return Response()


async def unlock(client: AsyncClient, key: bytes, holder: bytes) -> Response:
    """Ends the lock of `holder`. Terraform's `force-unlock` names none, and ends any lock."""
    name, own_id = key + _LOCK_SUFFIX, _required_id(holder) if holder else None
    while (found := await client.get_record(name)) is not None:
        if (held_by := _id_in(found.value)) is None:
            raise ConditionFailed("the key with the suffix .lock holds other data than a lock")
        if own_id not in (None, held_by):
            return _locked_by(found.value)
        if await client.transaction([_is_unchanged(name, found)], [Delete(name)]):
            break
    return Response()


async def put_as_holder(client: AsyncClient, key: bytes, value: bytes, lock_id: bytes) -> Response:
    """Stores `value` if the lock of `key` has this id."""
    name = key + _LOCK_SUFFIX
    found = await client.get_record(name)
    if (
        found is not None
        and _id_in(found.value) == lock_id.decode(errors="replace")
        and await client.transaction([_is_unchanged(name, found)], [Put(key, value)])
    ):
        return Response(None, 204)
    raise ConditionFailed(
        "this ID does not hold the key's lock: the lock was ended by force, or the backend's"
        " lock_address differs from its address"
    )


def _is_unchanged(name: bytes, found: Record) -> Compare:
    return Compare.mod_revision(name, "==", found.mod_revision)


def _locked_by(holder: bytes) -> Response:
    return Response(holder, 423, media_type="application/json")


def _required_id(holder: bytes) -> str:
    if (found := _id_in(holder)) is None:
        raise InvalidArgument('the body must be a JSON object with an "ID", as Terraform sends it')
    return found


def _id_in(holder: bytes) -> str | None:
    try:
        fields = json.loads(holder)
    except ValueError, RecursionError:
        return None
    found = fields.get("ID") if isinstance(fields, dict) else None
    return found if isinstance(found, str) and found else None
