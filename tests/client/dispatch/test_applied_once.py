"""Under any faults, an acknowledged write is applied once, and any other at most once."""

import asyncio
from collections import Counter
from collections.abc import Iterable
from itertools import cycle
from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvstore import AsyncClient
from kvstore.codec.command import decode_command
from kvstore.errors import KVStoreError, Outcome
from tests.client.memory_world import CallFault, World


class AppendLedger:
    """Appends a unique word per caller to a few keys, and records the outcome of each append."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.done: dict[bytes, int] = {}
        """The length that `append` returned for each acknowledged word."""
        self.not_done: set[bytes] = set()
        self.unknown: set[bytes] = set()

    async def append(self, kv: AsyncClient, number: int, limit_s: float, cancels: bool) -> None:
        word = b"<%d>" % number
        try:
            async with asyncio.timeout(limit_s if cancels else None):
                timeout_s = 60 if cancels else limit_s
                self.done[word] = await kv.append(self.key(number), word, timeout_s=timeout_s)
        except KVStoreError as error:
            group = self.unknown if error.outcome is Outcome.UNKNOWN else self.not_done
            group.add(word)
        except TimeoutError:
            self.unknown.add(word)

    @staticmethod
    def key(number: int) -> bytes:
        return b"key-%d" % (number % 3)

    def check(self) -> None:
        text = self.world.cluster.data
        for word, length in self.done.items():
            value = text[self.key(int(word[1:-1]))]
            assert value.count(word) == 1
            assert value.index(word) + len(word) == length
        everything = b"".join(text.values())
        for word in self.not_done:
            assert everything.count(word) == 0
        for word in self.unknown:
            assert everything.count(word) <= 1


callers = st.tuples(
    st.floats(0, 2),  # start time, in seconds
    st.sampled_from([0.05, 0.5, 3.0, 60.0]),  # timeout, in seconds
    st.booleans(),  # whether the caller cancels at the timeout, or lets the deadline pass
)


@example([CallFault.REFUSED, CallFault.TWICE, CallFault.INVALID], [(0.0, 0.5, False)], 0)
@given(
    st.lists(st.sampled_from(CallFault), max_size=40),
    st.lists(callers, max_size=25),
    st.integers(0, 9),
)
def test_each_acknowledged_write_is_applied_once_and_each_unknown_one_at_most_once(
    fates: list[CallFault], wanted: list[tuple[float, float, bool]], seed: int
) -> None:
    world = World(iter(fates), seed)
    appending = AppendLedger(world)

    async def caller(kv: AsyncClient, number: int) -> None:
        when_s, limit_s, cancels = wanted[number]
        await asyncio.sleep(when_s)
        await appending.append(kv, number, limit_s, cancels)

    async def main() -> None:
        async with world.client() as kv:
            await asyncio.gather(*(caller(kv, number) for number in range(len(wanted))))

    world.run(main)
    appending.check()
    assert len(appending.done) + len(appending.not_done) + len(appending.unknown) == len(wanted)
    check_request_ids(world)


def check_request_ids(world: World) -> None:
    """Checks that no request id names two commands, and no two partitions share a session."""
    bodies: dict[tuple[bytes, int], bytes] = {}
    partitions: dict[bytes, int] = {}
    for request in world.sent:
        for partition, body in zip(request.partition_ids, request.bodies, strict=True):
            request_id = decode_command(body).request_id
            assert request_id is not None
            assert bodies.setdefault((request_id.client, request_id.sequence), body) == body
            assert partitions.setdefault(request_id.client, partition) == partition


@pytest.mark.parametrize(
    ("nodes", "forced", "fates"),
    [
        (1, 3_000, (CallFault.LOST, CallFault.ANSWERED)),
        (
            3,
            2_000,
            (
                CallFault.LOST,
                CallFault.UNKNOWN,
                CallFault.LATE,
                CallFault.TWICE,
                CallFault.REFUSED,
                CallFault.MOVED,
            ),
        ),
    ],
    ids=["lost", "mixed"],
)
def test_thousands_of_forced_retries_count_nothing_twice(
    nodes: int, forced: int, fates: Iterable[CallFault]
) -> None:
    world = World(cycle(fates), seed=1, nodes=nodes)
    results: dict[bytes, list[int]] = {b"key-%d" % number: [] for number in range(8)}

    async def count(kv: AsyncClient, key: bytes) -> None:
        while world.forced < forced:
            results[key].append(await kv.increment(key, timeout_s=60))

    async def main() -> None:
        async with world.client() as kv:
            await asyncio.gather(*(count(kv, key) for key in results))

    world.run(main)
    assert world.forced >= forced
    for key, numbers in results.items():
        assert numbers == list(range(1, len(numbers) + 1))
        assert world.cluster.data[key] == b"%d" % len(numbers)
    request_ids = [
        request_id for each in world.cluster.partitions for request_id in each.sessions.applied
    ]
    assert (
        max(
            Counter((request_id.client, request_id.sequence) for request_id in request_ids).values()
        )
        == 1
    )
    assert sum(each.sessions.repeated for each in world.cluster.partitions) >= forced


def test_the_state_machine_keeps_few_results_for_a_client_that_writes_a_lot() -> None:
    random = Random(3)
    fates = iter(
        random.choices([CallFault.ANSWERED, CallFault.LOST, CallFault.REFUSED], [8, 1, 1], k=4000)
    )
    world = World(fates)
    most = 0

    async def write(kv: AsyncClient, number: int) -> None:
        nonlocal most
        for _ in range(50):
            await kv.put(f"key-{number}", "value")
            sessions = [each.sessions.by_client for each in world.cluster.partitions]
            kept = [len(each.results) for some in sessions for each in some.values()]
            most = max(most, *kept)

    async def main() -> None:
        async with world.client() as kv:
            await asyncio.gather(*(write(kv, number) for number in range(50)))

    world.run(main)
    assert most < 20
