"""Where a single node is the worse choice, listings cost no more than if they asked the leaders."""

import asyncio
from collections import Counter
from contextlib import contextmanager
from itertools import permutations
from typing import NamedTuple

import pytest

from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.proof.simulation.runtime.cpu import ALL_WORK
from tests.simulation.stage import a_stage

pytestmark = pytest.mark.timeout(900)

LISTINGS = 200
ROWS = {f"row/{number:03}": "0" for number in range(100)}


class Cost(NamedTuple):
    seconds: float
    requests: int
    merged_requests: int


@contextmanager
def a_cluster_with_rows(partitions=8, **settings):
    with a_stage(partitions=partitions, commit_log_segment_bytes=4 << 20, **settings) as stage:
        writer = stage.program()
        writer.run(writer.kv.put_many(ROWS, timeout_s=60))
        yield stage, writer


async def list_ten(kv, number):
    assert len([each async for each in kv.scan(prefix=f"row/0{number % 10}")]) >= 10


def cost_of(stage, call, count, *, only_leaders, distances_s=()):
    program = stage.program()
    for node, distance_s in zip(stage.cluster.nodes, distances_s, strict=False):
        set_distance(stage, program, node, distance_s)
    program.run(program.kv.get_many(list(ROWS), timeout_s=30))
    if only_leaders:
        program.kv._core.dispatcher.routing.can_merge_scans = False
    began_s, program.sent[:] = stage.cluster.now_s, []
    for number in range(count):
        program.run(call(program.kv, number))
    requests = [each for _, each in program.sent if isinstance(each, kv_pb2.BatchRequest)]
    merged = sum(kv_pb2.SECTION_KIND_SCAN_MERGED in each.kinds for each in requests)
    return Cost(stage.cluster.now_s - began_s, len(requests), merged)


def assert_no_worse(stage, call=list_ten, count=LISTINGS, **options):
    leaders = cost_of(stage, call, count, only_leaders=True, **options)
    own = cost_of(stage, call, count, only_leaders=False, **options)
    print(f"leaders: {leaders}; own: {own}")  # noqa: T201 - for comparing releases
    assert own.seconds <= leaders.seconds / 0.95
    assert own.requests <= leaders.requests + max(1, count // 20)
    return own


def set_distance(stage, one, other, distance_s):
    for source, target in permutations((one.name, other.name)):
        stage.cluster.network.link(source, target).distance_s = distance_s


def repeat(program, call, pause_s):
    async def loop():
        for number in range(10**9):
            await call(program.kv, number)
            await asyncio.sleep(pause_s)

    program.start(loop())


def test_leaders_in_the_clients_zone_do_not_wait_for_a_distant_zone():
    with a_cluster_with_rows() as (stage, writer):
        near, second, far = stage.cluster.nodes
        for node, zone in zip(stage.cluster.nodes, "abc", strict=True):
            node.kill()
            node.settings = node.settings.model_copy(update={"zone": zone})
            node.start()
        for one, other, distance_s in [
            (near, second, 0.002),
            (near, far, 0.05),
            (second, far, 0.05),
        ]:
            set_distance(stage, one, other, distance_s)
        stage.wait(15)
        assert not writer.run(writer.kv.gather_leaders("a", timeout_s=30.0)).unsettled
        assert_no_worse(stage, distances_s=(0, 0.002, 0.05))


def test_lease_reads_keep_their_single_round_trip():
    with a_cluster_with_rows(lease_reads=True) as (stage, _):
        for one, other in permutations(stage.cluster.nodes, 2):
            set_distance(stage, one, other, 0.002)
        assert_no_worse(stage)


@pytest.mark.parametrize("sync_s", [0.003, 0.01])
def test_steady_writes_to_slow_disks_do_not_hold_listings_up(sync_s):
    with a_cluster_with_rows() as (stage, writer):
        for node in stage.cluster.nodes:
            node.disk_speed.added_s = sync_s
            node.cpu.limit(1.0, ALL_WORK)
        for task in range(8):
            repeat(writer, lambda kv, number, task=task: kv.put(f"other/{task}/{number}", ""), 0)
        assert_no_worse(stage, count=2 * LISTINGS)


def pause(stage, node):
    node.pause()


def starve(stage, node):
    node.cpu.limit(0.01, ALL_WORK)


def fall_behind(stage, node):
    node.disk_speed.added_s = 2.0


@pytest.mark.parametrize("fault", [pause, starve, fall_behind])
def test_a_bad_node_slows_no_listing(fault):
    with a_cluster_with_rows() as (stage, writer):
        repeat(writer, lambda kv, number: kv.put(f"other/{number}", "", timeout_s=60), 0.02)
        fault(stage, stage.cluster.nodes[0])
        stage.wait(40)
        assert_no_worse(stage)


def test_a_link_that_fails_in_one_direction_delays_only_the_first_listings():
    with a_cluster_with_rows() as (stage, _):
        stage.cluster.network.cut("n1", "n2")
        stage.wait(30)
        assert_no_worse(stage)


def test_one_long_link_between_two_leaders_slows_no_listing():
    with a_cluster_with_rows() as (stage, _):
        set_distance(stage, *stage.cluster.nodes[::2], 0.04)
        stage.wait(12)  # round trips are judged by the shortest of ten seconds
        assert_no_worse(stage)


def test_a_link_that_has_just_failed_does_not_use_up_a_short_timeout():
    with a_cluster_with_rows() as (stage, writer):
        for link in permutations(("n1", "n3")):
            stage.cluster.network.cut(*link)
        for _ in range(16):
            assert writer.run(writer.kv.count(prefix="row/", timeout_s=0.3)) == len(ROWS)


async def transfer(kv, number):
    async def attempt(txn):
        for key in (f"row/{number % 100:03}", f"row/{(number + 1) % 100:03}"):
            txn.put(key, await txn.get(key))

    await kv.run(attempt)


async def begin_session(kv, number):
    await kv.put(f"row/{number % 100:03}/session", "", ttl=0.05)


@pytest.mark.parametrize("write", [transfer, begin_session])
def test_changes_among_the_listed_keys(write):
    with a_cluster_with_rows() as (stage, writer):
        for node in stage.cluster.nodes:
            node.cpu.limit(1.0, ALL_WORK)
        repeat(writer, write, 0.002)
        assert_no_worse(stage, count=2 * LISTINGS)


def test_an_export_is_still_read_by_all_leaders():
    async def export(kv, _number):
        assert len([each async for each in kv.scan(prefix="large/")]) == 600

    with a_cluster_with_rows() as (stage, writer):
        writer.run(
            writer.kv.put_many({f"large/{n}": bytes(20_000) for n in range(600)}, timeout_s=60)
        )
        leaders = cost_of(stage, export, 1, only_leaders=True)
        own = cost_of(stage, export, 1, only_leaders=False)
        assert own.merged_requests == 1
        # How many pages share a request depends on the order of the responses.
        assert own.requests - own.merged_requests <= 1.3 * leaders.requests


@pytest.mark.parametrize(("nodes", "partitions"), [(3, 1), (3, 128), (9, 16)])
def test_other_layouts_send_the_same_requests(nodes, partitions):
    with a_cluster_with_rows(partitions, nodes=nodes) as (stage, _):
        leaders = cost_of(stage, list_ten, 5, only_leaders=True)
        assert cost_of(stage, list_ten, 5, only_leaders=False).requests == leaders.requests


@pytest.mark.parametrize(("clients", "listings"), [(60, 1), (1, 60)])
def test_listings_are_spread_over_the_nodes(clients, listings):
    with a_cluster_with_rows(partitions=6) as (stage, _):
        programs = [stage.program() for _ in range(clients)]
        for program in programs:
            for number in range(listings):
                program.run(list_ten(program.kv, number))
        sent = [each for program in programs for each in program.sent]
        nodes = Counter(node for node, each in sent if isinstance(each, kv_pb2.BatchRequest))
        assert len(nodes) == 3
        assert max(nodes.values()) < nodes.total() / 2
