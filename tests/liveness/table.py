"""The table of liveness: how long each kind of call may take while something is stuck.

A cell gives the most seconds until the call succeeds, or after "fails", until it raises an error.
Calls have a timeout of TIMEOUT_S. This module imports nothing else of the tests, because
`program.py` also runs it with earlier releases.

| column | fault |
| --- | --- |
| connection | a firewall forgets the client's open connections; new ones work |
| proxy | a proxy loses the next call, and answers pings |
| leader | the process of the keys' leader is paused |
| disk | the leader's disk hangs |
| disks | the disks of all nodes hang |
| follower | a follower's link carries 20 kB/s |
| partition | the call also has operations for a partition that never responds |
| lookup | the connections break, and the name server is silent |
"""

import asyncio

from kvstore import AsyncClient, KVStoreError

TABLE = """
call         | connection | proxy | leader | disk | disks    | follower | partition | lookup
get          | 2          | 1.5   | 2.5    | 0.5  | 0.5      | 0.5      | 1.5       | 1
large get    | 2          | 1.5   | 2.5    | 0.5  | 0.5      | 0.5      | 1.5       | 1
increment    | 2          | 1.5   | 2.5    | 6    | fails 11 | 0.5      | 1.5       | 1
large put    | 2          | 1.5   | 2.5    | 6    | fails 11 | 0.5      | 2.5       | 1
replica read | 4          | 3.5   | 2.5    | 0.5  | 0.5      | 2.5      | 1.5       | 2
scan         | 4          | 2.5   | 2.5    | 0.5  | 0.5      | 0.5      | 1.5       | 2
transaction  | 4          | 3.5   | 2.5    | 6    | fails 11 | 0.5      | 1.5       | 2
watch        | 4          | 4     | 5.5    | 6    | fails 11 | 0.5      | 1.5       | 2
bulk job     | 2          | 1.5   | 2.5    | 6    | fails 14 | 1        | 2.5       | 1
"""
TIMEOUT_S = 10
LARGE = b"x" * 100_000
HOME = "{home}"
"""The hash tag of the keys that the calls use."""

_HEAD, *_ROWS = ([cell.strip() for cell in line.split("|")] for line in TABLE.strip().splitlines())
CALLS = [row[0] for row in _ROWS]
PLACES = _HEAD[1:]
BULK_ROWS = {f"{HOME}bulk/{number}": "x" * 20_000 for number in range(5)}


def violations(place: str, outcomes: dict[str, tuple[str, float]], slack_s: float = 0) -> list[str]:
    """Compares the error, if any, and the duration of each call with the column of `place`."""
    found = []
    for row in _ROWS:
        cell, (error, took_s) = row[_HEAD.index(place)], outcomes[row[0]]
        if bool(error) != cell.startswith("fails") or took_s > float(cell.split()[-1]) + slack_s:
            found.append(f"{row[0]}: {error or 'succeeded'} after {took_s:.1f} s, not {cell}")
    return found


class Caller:
    """Makes one kind of call, with an unused client. `away` is a key of another partition."""

    def __init__(self, kv: AsyncClient, call: str, away: str) -> None:
        self.kv, self._call, self._away = kv, call, away
        kv._core.has_idle_timeout = call == "bulk job"  # as `kvstore import` sets it
        self._key, self._count = f"{HOME}{call}", 0

    async def prepare(self) -> None:
        """Stores what the call reads, and makes the call once."""
        await self.kv.put(self._key, LARGE if self._call in ("large get", "replica read") else "0")
        if self._call == "watch":
            self._watch = await self.kv.watch(prefix=self._key).__aenter__()
        await self._run()

    async def outcome(self) -> tuple[str, float]:
        """Makes the call. Returns the name of its error or "", and the seconds that it took."""
        clock, error = asyncio.get_running_loop().time, ""
        began_s = clock()
        try:
            async with asyncio.timeout(3 * TIMEOUT_S):
                await self._run()
        except (KVStoreError, TimeoutError) as problem:
            error = type(problem).__name__
        return error, clock() - began_s

    async def _run(self) -> None:
        kv, key = self.kv, self._key
        self._count += 1
        match self._call:
            case "get":
                assert await kv.get(key) == b"0"
            case "large get":
                assert await kv.get(key) == LARGE
            case "increment":
                assert await kv.increment(key) == self._count
            case "large put":
                await kv.put(key, LARGE)
            case "replica read":
                for _replica in range(3):
                    assert await kv.get(key, consistency="session") == LARGE
            case "scan":
                assert [value async for _, value in kv.scan(prefix=key)] == [b"0"]
            case "transaction":
                assert await kv.run(self._count_twice) == self._count
            case "watch":
                await kv.put(key, str(self._count))
                assert (await anext(self._watch)).value == b"%d" % self._count
            case "bulk job":
                await kv.put_many(BULK_ROWS)

    async def _count_twice(self, txn) -> int:
        count = int(await txn.get(self._key)) + 1
        txn.put(self._key, str(count))
        txn.put(self._away, str(count))
        return count
