"""TTLs run on while a partition is down, and no single wall clock can shorten them."""

import errno
from dataclasses import replace
from itertools import permutations
from random import Random

import pytest

from kvstore import ChangeKind, Fenced
from kvstore.client.admin.recovery.steps import ClusterRecovery
from kvstore.cluster.raft.messages import VoteResponse
from kvstore.server.node import node as node_module
from kvstore.server.node.clocks_file import load_clocks, save_clocks
from kvstore.server.node.outdated.files import read_watermarks, write_watermarks
from kvstore.server.replica import expiry
from kvstore.server.replica.log.downtime import GRACE_MS, ClockReading, ClockStore, Downtimes
from kvstore.server.replica.space import Space
from tests.simulation.downtime import HOUR_S, LATE_S_MAX, SESSION_S, TOKEN, Keys, outage, run
from tests.simulation.gateways.site import LARGE, Gateway, a_stage_for_gateways
from tests.simulation.stage import a_stage, key_in, replica_of

YEAR_S = 365 * 86_400
LOG = "/data/log"


def lead(stage, node):
    stage.wait(3)
    stage.transfer(0, node)
    stage.wait(1)


def leads(node):
    return node.running and (replica := replica_of(node, 0)) and replica.is_leader


@pytest.fixture
def stage():
    with a_stage(partitions=1) as stage:
        yield stage


@pytest.mark.parametrize("run_s", [0, 13])
def test_ttls_run_on_while_the_cluster_is_down(stage, run_s):
    for node, offset_s in zip(stage.cluster.nodes, (0, 7200, -7200), strict=True):
        node.wall_offset_ms = 1000 * offset_s
    keys = Keys(stage)
    stage.wait(run_s)
    outage(stage, HOUR_S)
    assert 0 <= keys.late_s() < LATE_S_MAX


def test_a_short_outage_is_not_skipped(stage):
    keys = Keys(stage)
    outage(stage, 45)
    assert keys.late_s() >= 45


def test_a_single_node_goes_by_its_own_clock():
    with a_stage(nodes=1, replicas=1, partitions=1) as stage:
        keys = Keys(stage)
        outage(stage, HOUR_S)
        assert 0 <= keys.late_s() < LATE_S_MAX


def test_ttls_run_on_without_a_majority(stage):
    keys, others = Keys(stage), stage.others(stage.leader(0))
    for node in others:
        node.crash()
    stage.wait(100)
    others[0].start()
    assert 0 <= keys.late_s() < LATE_S_MAX


def test_a_voter_that_has_missed_the_first_ttl_confirms_the_downtime(stage):
    leader = stage.leader(0)
    absent, third = stage.others(leader)
    absent.crash()
    keys = Keys(stage)
    third.crash()
    outage(stage, HOUR_S, [leader])
    absent.start()
    assert 0 <= keys.late_s() < LATE_S_MAX


@pytest.mark.parametrize("survivors", [1, 2])
def test_ttls_run_on_through_an_outage_that_ends_in_a_recovery(survivors):
    with a_stage(nodes=2 * survivors + 1, replicas=2 * survivors + 1) as stage:
        keys, nodes = Keys(stage), stage.cluster.nodes
        stage.wait(1)
        for node in nodes[survivors:]:
            node.crash()
        outage(stage, HOUR_S)
        stage.wait(3)

        async def recover(kv):
            lost = [node.name for node in nodes[survivors:]]
            recovery = ClusterRecovery(kv._core, lost, lambda: nodes[0].wall_ms() * 1000)
            frozen = await recovery.freeze(await recovery.survey(), print)
            await recovery.thaw(frozen, recovery.plan(frozen), print, keep_tokens=False)

        run(stage, recover)
        assert 0 <= keys.late_s() < LATE_S_MAX


@pytest.mark.parametrize("jump_s", [YEAR_S, -YEAR_S])
@pytest.mark.parametrize("wrong", range(3))
def test_one_clock_that_jumps_expires_nothing(stage, wrong, jump_s):
    keys, node = Keys(stage), stage.cluster.nodes[wrong]
    node.wall_offset_ms += 1000 * jump_s
    outage(stage, 5)
    lead(stage, node)
    assert keys.late_s() >= 0


@pytest.mark.parametrize("votes_ms", [(100_000, 900_000), (900_000, 100_000)])
def test_the_least_vote_limits_a_skip_whichever_arrives_first(votes_ms):
    downtimes = Downtimes(ClockStore(lambda: 900_000, {1: ClockReading(0, 0)}), None, None)
    for estimate_ms in votes_ms:
        downtimes.on_vote(1, 7, VoteResponse(2, 1, 7, granted=True, estimate_ms=estimate_ms))
    assert downtimes.first_time_ms(1, 7) == 100_000 - GRACE_MS


def test_clocks_that_are_all_set_while_the_cluster_serves_expire_nothing(stage):
    keys = Keys(stage)
    for node in stage.cluster.nodes:
        node.wall_offset_ms += 1000 * YEAR_S
    stage.wait(6)
    outage(stage, 5)
    assert keys.late_s() >= 0


def test_a_wrong_clock_with_the_vote_of_a_node_that_was_long_down_expires_nothing(stage):
    keys, wrong = Keys(stage), stage.leader(0)
    absent, third = stage.others(wrong)
    stage.wait(1)
    absent.crash()
    stage.wait(90)
    third.crash()
    wrong.wall_offset_ms += 1000 * YEAR_S
    outage(stage, 5, [wrong])
    absent.start()
    assert stage.leader(0) is wrong
    assert keys.late_s() >= 0


@pytest.mark.parametrize("after_ms", [0, 1, 2, 3, 5, 8, 50])
def test_a_second_power_cut_right_after_the_election_counts_the_downtime_once(stage, after_ms):
    keys = Keys(stage)
    stage.wait(1)
    outage(stage, HOUR_S)
    stage.until(lambda: any(map(leads, stage.cluster.nodes)))
    stage.wait(after_ms / 1000)
    outage(stage, 2)
    assert 0 <= keys.late_s() < LATE_S_MAX


def test_a_ttl_that_is_set_just_before_a_power_cut_counts_from_that_moment(stage):
    for _ in range(3):  # each outage leaves the partition's clock further behind
        Keys(stage)
        outage(stage, 50)
    keys = Keys(stage)
    outage(stage, HOUR_S)
    assert 0 <= keys.late_s() < LATE_S_MAX


class Releases:
    """Lets nodes act like 0.15.0, which neither measures a downtime nor updates `clocks`."""

    def __init__(self, monkeypatch):
        self.old = set()
        monkeypatch.setattr(node_module, "ClockStore", self._store)

    def _store(self, wall_ms, *others):
        return ClockStore() if wall_ms.__self__ in self.old else ClockStore(wall_ms, *others)

    def switch(self, node):
        """Gives the stopped `node` the other release."""
        self.old ^= {node}
        if node not in self.old:
            node.files.restart()
            saved = replace(read_watermarks(node.files, LOG), updates_clocks=False)
            write_watermarks(node.files, LOG, saved)


def test_an_outage_under_an_older_release_is_not_skipped_later(stage, monkeypatch):
    releases, nodes = Releases(monkeypatch), stage.cluster.nodes
    Keys(stage)
    for down_s in (HOUR_S, 1):
        for node in nodes:
            node.crash()
            releases.switch(node)
        stage.wait(down_s)
        for node in nodes:
            node.start()
        if releases.old:
            keys = Keys(stage)
    assert keys.late_s() >= 0


@pytest.mark.parametrize("seed", range(40))
def test_no_key_ends_early_under_power_cuts_jumps_and_mixed_releases(seed, monkeypatch):
    """One node's wall clock jumps either way, and the others' jump back."""
    random, releases = Random(seed), Releases(monkeypatch)
    with a_stage(seed=seed, partitions=1) as stage:
        keys, nodes = Keys(stage), stage.cluster.nodes
        for _ in range(10):
            down = random.choice([nodes, nodes, random.sample(nodes, 2)])
            for node in down:
                node.crash()
                if random.random() < (0.6 if node in releases.old else 0.1):
                    releases.switch(node)
            nodes[0].wall_offset_ms += random.choice([0, 1, -1]) * random.randrange(10**8)
            random.choice(nodes).wall_offset_ms -= random.choice([0, 0, 30_000, 10**7])
            stage.wait(random.choice([1, 50, 70, HOUR_S]) if down is nodes else 3)
            for node in down:
                node.start()
            stage.until(lambda: any(map(leads, nodes)))
            stage.wait(random.choice([0, 0.002, 0.01, 2]))
            if random.random() < 0.5:
                assert keys.late_s() >= 0
                keys = Keys(stage)
        assert keys.late_s() >= 0


def test_offsets_that_cannot_be_replaced_are_removed(stage):
    files = stage.leader(0).files
    assert save_clocks(files, LOG, {1: ClockReading(5, 0)})
    assert load_clocks(files, LOG) == {1: (5, 0)}
    files.fail("create", errno.ENOSPC)
    assert not save_clocks(files, LOG, {1: ClockReading(90_000, 0)})
    assert load_clocks(files, LOG) == {}


def test_offsets_are_not_saved_again_while_a_leader_serves(stage):
    Keys(stage)
    stage.wait(1)
    for node in stage.cluster.nodes:
        node.files.remove(f"{LOG}/clocks")
    stage.wait(15)
    assert not any(node.files.exists(f"{LOG}/clocks") for node in stage.cluster.nodes)


def test_full_disks_serve_reads_after_an_outage():
    with a_stage(partitions=1, disk_reserve_bytes=4 << 20) as stage:
        keys, nodes, network = Keys(stage), stage.cluster.nodes, stage.cluster.network
        links = list(permutations(stage.cluster.machines, 2))
        for link in links:
            network.cut(*link)
        for node in nodes:
            node.files.capacity_bytes = node.files.used_bytes + (1 << 19)
        stage.wait(80)
        assert {node.host.space.space for node in nodes} == {Space.NONE}
        for link in links:
            network.heal(*link)
        assert 0 <= keys.late_s() < LATE_S_MAX


def test_a_write_that_waits_for_the_cluster_gets_its_whole_ttl(stage):
    Keys(stage)
    outage(stage, HOUR_S)
    run(stage, lambda kv: kv.put("new", "x", ttl=30))
    assert 29 < run(stage, lambda kv: kv.ttl("new")) <= 30


async def read_token(kv, how):
    if how == "get":
        return await kv.get(TOKEN)
    if how == "count":
        return await kv.count(prefix="token/")
    return [each async for each in kv.scan(prefix="token/")]


@pytest.mark.parametrize(("seed", "nodes"), [(1, 1), (2, 3), (3, 3)])
def test_the_first_reads_do_not_see_an_ended_key(seed, nodes):
    with a_stage(seed=seed, nodes=nodes, replicas=nodes) as stage:
        Keys(stage)
        outage(stage, HOUR_S)
        reads = []
        for how in ("get", "count", "scan") * 4:
            program = stage.program(timeout_s=50)
            reads.append(program.start(read_token(program.kv, how)))
        assert not any(map(stage.result, reads))


def test_keys_that_end_in_an_outage_are_hidden_at_once_and_removed_at_the_usual_pace(stage):
    count = 12 * expiry.EXPIRED_PER_TICK_MAX
    run(stage, lambda kv: kv.put_many({f"k{each}": "x" for each in range(count)}, ttl=600))
    before = replica_of(stage.leader(0), 0).state.revision
    outage(stage, HOUR_S)
    stage.until(lambda: any(map(leads, stage.cluster.nodes)))
    leader = stage.leader(0)
    state, first_tick = replica_of(leader, 0).state, leader.host.ticks
    assert run(stage, lambda kv: kv.count(prefix="k")) == 0
    stage.until(lambda: state.revision >= before + count)
    assert leader.host.ticks - first_tick >= 12


@pytest.mark.parametrize("then", ["nothing", "transfer", "restart"])
def test_a_watch_resumes_after_a_long_outage(stage, then):
    async def cursor(kv):
        async with kv.watch(TOKEN) as changes:
            return changes.cursor

    async def first_kinds(kv):
        async with kv.watch(TOKEN, cursor=since) as changes:
            return [(await anext(changes)).kind for _ in range(2)]

    since = run(stage, cursor)
    Keys(stage)
    stage.wait(60)  # the history now has a point up to which it could be trimmed
    outage(stage, HOUR_S)
    stage.wait(5)
    if then == "transfer":
        lead(stage, stage.others(stage.leader(0))[0])
    elif then == "restart":
        outage(stage, 1)
    stage.wait(10)
    assert run(stage, first_kinds) == [ChangeKind.PUT, ChangeKind.EXPIRY]


def test_a_lock_ends_in_an_outage_and_its_holder_is_fenced(stage):
    async def acquire(kv):
        lock = kv.lock("{a}lock", ttl=600)
        await lock.acquire()
        await kv.put("{a}key", "x", fence=lock.fence)
        return lock.fence

    first = run(stage, acquire)
    outage(stage, HOUR_S)
    run(stage, acquire)
    with pytest.raises(Fenced):
        run(stage, lambda kv: kv.put("{a}key", "late", fence=first))


@pytest.mark.parametrize("after_ms", range(4, 16, 2))
def test_a_transaction_that_an_outage_interrupts_stays_atomic_and_its_ttls_run_on(after_ms):
    keys = [key_in(partition, name) for name in ("short/", "long/") for partition in (0, 1)]

    async def write(txn):
        for key in keys:
            txn.put(key, "x", ttl=600 if key in keys[:2] else SESSION_S)

    with a_stage() as stage:
        program = stage.program()
        program.run(program.kv.get_many(keys))
        program.start(program.kv.run(write))
        stage.wait(after_ms / 1000)
        program.end_process()
        outage(stage, HOUR_S)
        found = run(stage, lambda kv: kv.get_many(keys))
        assert {key.decode() for key in found} in (set(), set(keys[2:]))


def test_redis_keys_and_collections_end_in_an_outage():
    with a_stage_for_gateways(partitions=2) as stage:
        first = Gateway(stage)
        first.ask(f"RPUSH list {LARGE} {LARGE} {LARGE}", "EXPIRE list 600", "SET kept 1 EX 7200")
        first.ask("SET token 1 EX 600")
        first.program.end_process()
        outage(stage, HOUR_S)
        stage.wait(5)
        second = Gateway(stage)
        assert second.ask("KEYS *") == ["kept"]
        assert 0 <= second.ask("TTL kept") - (HOUR_S - 6) < LATE_S_MAX
