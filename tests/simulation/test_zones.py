"""What calls cost between distant zones, in round trips (docs/operate/operating.md)."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import permutations
from typing import Any

import pytest

from kvstore import AsyncClient, Increment
from kvstore.client.snapshot.views import SnapshotViews
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from tests.redis.server.conftest import Peer
from tests.simulation.clusters import PARTITIONS
from tests.simulation.snapshots.steps import PAUSE, read_snapshot
from tests.simulation.stage import Program, Stage, a_stage, key_in, replica_of

ZONES = {"n1": "a", "n2": "b", "n3": "c"}
ROUND_TRIP_S = 0.08
KEY, NEIGHBOR, OTHER = key_in(0), key_in(0, "neighbor/"), key_in(3)
READING_COMMANDS = ("SET other 1 NX", "INCR n", "HSET h f 1")
"""Redis commands that read a key before they write it."""


@contextmanager
def in_zones(round_trip_s: float, **settings: object) -> Iterator[tuple[Stage, Program]]:
    """Yields a cluster with a node in each zone, and a program in zone a."""
    with a_stage(**settings) as stage:
        program = stage.program()
        zones = ZONES | {program.name: "a"}
        for one, other in permutations(zones, 2):
            if zones[one] != zones[other]:
                stage.cluster.network.link(one, other).distance_s = round_trip_s / 2
        for node in stage.cluster.nodes:
            node.kill()
            node.settings = node.settings.model_copy(update={"zone": ZONES[node.name]})
            node.start()
        stage.wait(15.0)
        yield stage, program


def gather(program: Program, zone: str) -> None:
    """Gathers the leaders, and has the clients of the program and of the nodes find them."""
    assert not program.run(program.kv.gather_leaders(zone, timeout_s=30.0)).unsettled
    program.run(program.kv.put_many({key_in(each): "0" for each in range(PARTITIONS)}))
    program.run(read_snapshot(program.kv))


def leaders(stage: Stage) -> set[str]:
    return {stage.leader(each).name for each in range(PARTITIONS)}


async def round_trips(call: Callable[[], Awaitable[object]], after_s: float = 1.0) -> float:
    await asyncio.sleep(after_s)
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    await call()
    return (loop.time() - began_s) / ROUND_TRIP_S


async def native_costs(kv: AsyncClient) -> dict[str, float]:
    async def copy(to: str, txn: Any) -> None:
        txn.put(to, await txn.get(KEY))

    async def first_event() -> None:
        await asyncio.gather(kv.put(KEY, "2"), anext(watch))

    costs = {
        "put": await round_trips(lambda: kv.put(KEY, "1")),
        "get": await round_trips(lambda: kv.get(KEY)),
        "one partition": await round_trips(lambda: kv.run(partial(copy, NEIGHBOR))),
        "two partitions": await round_trips(lambda: kv.run(partial(copy, OTHER))),
        "scan": await round_trips(lambda: anext(aiter(kv.scan()))),
        "lock": await round_trips(kv.lock("lock", ttl=60).__aenter__),
        "snapshot": await round_trips(kv.snapshot().__aenter__),
    }
    async with kv.watch(KEY) as watch:
        return costs | {"watch": await round_trips(first_event)}


async def redis_costs(kv: AsyncClient) -> dict[str, float]:
    async with RedisGateway(lambda _token: kv, GatewaySettings()) as gateway:
        peer = Peer(gateway)
        assert await peer("HSET hash field 1") == 1
        commands = ("SET new 1", "SET new 2", "SET hash 1", "SET new 3 EX 60", "GET new")
        costs = {each: await round_trips(partial(peer, each)) for each in commands}
        multi = partial(peer.pipeline, "MULTI", "INCR a", "INCR b", "INCR c", "EXEC")
        costs["MULTI"] = await round_trips(multi)
        # The transaction is still unlocking its keys in the background.
        costs["SET after MULTI"] = await round_trips(partial(peer, "SET new 4"), 0.0)
        for each in ("SETEX new 60 5", "DEL new", *READING_COMMANDS):
            costs[each] = await round_trips(partial(peer, each))
        return costs


def whole(costs: dict[str, float]) -> dict[str, int]:
    """Drops the time that nodes take for their own work, which is below a fifth of a round trip."""
    return {name: math.ceil(cost - 0.2) for name, cost in costs.items()}


@pytest.mark.parametrize(("zone", "trips"), [("a", 1), ("b", 2)])
def test_calls_cost_the_documented_round_trips(zone: str, trips: int) -> None:
    with in_zones(ROUND_TRIP_S) as (_stage, program):
        gather(program, zone)
        native = whole(program.run(native_costs(program.kv)))
        redis = whole(program.run(redis_costs(program.kv)))
    way = trips - 1  # from the client to the leader and back
    assert native == {
        **dict.fromkeys(("put", "get", "scan", "watch"), trips),
        "lock": trips,
        "one partition": way + trips,
        "two partitions": way + 2 * trips,
        "snapshot": way + 2,
    }
    assert redis.pop("MULTI") == way + 2 * trips
    assert {redis.pop(each) for each in READING_COMMANDS} == {way + trips}
    assert set(redis.values()) == {trips}


def test_with_leases_a_get_stays_in_the_zone_of_its_leader() -> None:
    with in_zones(ROUND_TRIP_S, lease_reads=10) as (_stage, program):
        gather(program, "a")
        program.run(program.kv.get(KEY))  # obtains the lease
        assert program.run(round_trips(lambda: program.kv.get(KEY), 0.1)) < 0.1


def test_a_call_does_not_wait_a_round_trip_for_those_of_other_tasks() -> None:
    async def staggered(call: Callable[[], Awaitable[object]]) -> list[float]:
        return await asyncio.gather(*(round_trips(call, 0.007 * each) for each in range(50)))

    with in_zones(ROUND_TRIP_S) as (_stage, program):
        gather(program, "a")
        program.run(program.kv.get(KEY))
        assert max(program.run(staggered(lambda: program.kv.get(KEY)))) < 1.4
        assert max(program.run(staggered(lambda: program.kv.increment(KEY)))) < 1.4
        assert program.run(program.kv.get(KEY)) == b"50"


def test_with_leaders_in_all_zones_a_snapshot_takes_five_round_trips_and_pauses_for_one() -> None:
    async def snapshot() -> None:
        await program.kv.snapshot().__aenter__()

    with in_zones(ROUND_TRIP_S) as (stage, program):
        assert leaders(stage) == set(ZONES)
        program.run(snapshot())
        assert program.run(round_trips(snapshot)) < 6.4  # with one to the coordinator
        assert max(program.run(round_trips(snapshot, 0.0)) for _ in range(4)) < 12


@pytest.mark.parametrize(("round_trip_s", "pause_s"), [(0.04, 0.5), (0.1, 1.0), (0.35, 3.0)])
def test_an_abandoned_pause_ends_after_ten_round_trips_within_limits(
    round_trip_s: float, pause_s: float
) -> None:
    async def pause() -> None:
        dispatcher, _ = await program.kv._core.begin(None)
        views = SnapshotViews(dispatcher, program.kv._core.random)
        (node,) = views.partitions
        await views.send(node, PAUSE, 1.0, 0)

    with in_zones(round_trip_s) as (stage, program):
        gather(program, "a")
        stage.wait(5.0)
        program.run(pause())
        took_s = ROUND_TRIP_S * program.run(round_trips(lambda: program.kv.put(KEY, "1"), 0.0))
        assert took_s - round_trip_s == pytest.approx(pause_s, abs=0.15)


@pytest.mark.parametrize("round_trip_s", [0.04, 0.08, 0.3])
def test_default_timing_holds_no_election_and_allows_snapshots_under_load(
    round_trip_s: float,
) -> None:
    async def transfer(first: int) -> None:
        keys = [key_in(each, f"{first}/") for each in (first, (first + 1) % PARTITIONS)]
        while True:
            await program.kv.transaction(then=[Increment(keys[0], -1), Increment(keys[1], 1)])

    def terms() -> list[int]:
        replicas = [replica_of(stage.leader(each), each) for each in range(PARTITIONS)]
        return [each.core.term for each in replicas if each]

    with in_zones(round_trip_s) as (stage, program):
        assert leaders(stage) == set(ZONES)
        before = terms()
        program.run(read_snapshot(program.kv))
        transfers = [program.start(transfer(each)) for each in range(PARTITIONS)]
        for _ in range(3):
            stage.wait(60 * round_trip_s)
            found = program.run(read_snapshot(program.kv, 16 * round_trip_s))
            assert (len(found), sum(map(int, found.values()))) == (2 * PARTITIONS, 0)
        assert terms() == before
        assert not any(each.done() for each in transfers)


@pytest.mark.parametrize("round_trip_s", [0.04, 0.3])
def test_leaders_return_to_their_zone_after_its_loss(round_trip_s: float) -> None:
    with in_zones(round_trip_s) as (stage, program):
        gather(program, "b")
        assert leaders(stage) == {"n2"}
        lost = stage.cluster.machines["n2"]
        lost.crash()
        program.run(program.kv.put(KEY, "without the zone", timeout_s=10.0))
        lost.start()
        stage.wait(10.0)
        assert leaders(stage) == {"n2"}
