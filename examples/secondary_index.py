"""Maintains an index of users by city from the change stream (recipes/README.md).

    python examples/secondary_index.py keep          # runs until you stop it
    python examples/secondary_index.py find Oslo
    python examples/secondary_index.py check

Connects to the nodes in KVSTORE_ENDPOINTS.
"""

import asyncio
import json
import os
import sys

from kvstore import AsyncClient, Compare, Delete, HistoryGone, Put

CURSOR = "by-city-cursor"
AT_ONCE = 256


async def update(kv: AsyncClient, number: str) -> bool:
    """Updates a user's index entries from the record. Returns whether they were outdated."""
    user, city_of = f"user/{number}", f"city-of/{number}"
    found = await kv.get_many_records([user, city_of])
    record, entry = found.get(user.encode()), found.get(city_of.encode())
    new = None if record is None else json.loads(record.value)["city"]
    old = None if entry is None else entry.value.decode()
    if new == old:
        return False
    changes: list[Delete | Put] = []
    if old is not None:
        changes += [Delete(f"by-city/{old}/{number}"), Delete(city_of)]
    if new is not None:
        changes += [Put(f"by-city/{new}/{number}", ""), Put(city_of, new)]
    # If either key has changed since the read, another update will handle that change.
    await kv.transaction(
        compare=[
            Compare.mod_revision(user, "==", record.mod_revision if record else 0),
            Compare.mod_revision(city_of, "==", entry.mod_revision if entry else 0),
        ],
        then=changes,
    )
    return True


async def keep(kv: AsyncClient) -> None:
    """Keeps the index up to date, resuming from the cursor that the last run saved."""
    while True:
        cursor = await kv.get(CURSOR)
        try:
            await follow(kv, await build(kv) if cursor is None else cursor.decode())
        except HistoryGone:  # the cursor is older than the history: rebuild the index
            await kv.delete(CURSOR)


async def follow(kv: AsyncClient, cursor: str) -> None:
    """Applies all changes after `cursor` to the index."""
    async with kv.watch(cursor=cursor, keys_only=True) as changes:
        while True:
            some = await changes.take(wait_s=60)  # save the cursor even if nothing changes
            numbers = {change.key.decode().removeprefix("user/") for change in some}
            await asyncio.gather(*(update(kv, number) for number in numbers))
            await kv.put(CURSOR, changes.cursor)


async def build(kv: AsyncClient) -> str:
    """Indexes all existing users, and returns the cursor from which to follow changes."""
    async with kv.watch(prefix="user/") as changes:
        cursor = changes.cursor  # taken before the check, so that no change is missed
    await check(kv)
    await kv.put(CURSOR, cursor)
    return cursor


async def check(kv: AsyncClient) -> list[str]:
    """Compares the whole index with the data, and repairs it. Returns the users that were wrong."""
    wrong: list[str] = []
    for prefix in ("user/", "city-of/"):  # finds missing entries, then obsolete ones
        numbers = [key.decode().removeprefix(prefix) async for key in kv.scan_keys(prefix=prefix)]
        for first in range(0, len(numbers), AT_ONCE):
            some = numbers[first : first + AT_ONCE]
            updated = await asyncio.gather(*(update(kv, number) for number in some))
            wrong += [number for number, was_wrong in zip(some, updated, strict=True) if was_wrong]
    return wrong


async def find(kv: AsyncClient, city: str) -> list[str]:
    """Returns the numbers of all users who live in `city`."""
    prefix = f"by-city/{city}/"
    return [key.decode().removeprefix(prefix) async for key in kv.scan_keys(prefix=prefix)]


async def main(command: str, *arguments: str) -> None:
    """Runs one of the three commands."""
    async with AsyncClient(os.environ["KVSTORE_ENDPOINTS"]) as kv:
        if command == "keep":
            await keep(kv)
        numbers = await find(kv, *arguments) if command == "find" else await check(kv)
        print(*numbers, sep="\n")


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
