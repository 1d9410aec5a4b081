"""After `promote`, a standby has a state that its source had, whenever both were killed."""

import asyncio
from argparse import Namespace
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from itertools import count
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest

from kvstore import (
    Change,
    Fence,
    Fenced,
    InvalidArgument,
    KVStoreError,
    Put,
    ReadOnly,
    ResourceExhausted,
)
from kvstore.cli.standby.switch_jobs import run_promote
from kvstore.datatools.bulk import writer
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.bulk.ttls import BackupAge
from kvstore.datatools.mirror import mirror as mirror_module
from kvstore.datatools.mirror import stored_increment, updates
from kvstore.datatools.mirror.mirror import Mirror
from kvstore.datatools.mirror.promotion import finish_restored_standby, promote
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.proof.workloads.mixed import MixedWorkload
from kvstore.proof.workloads.session import OperationJournal, WorkloadSession
from kvstore.server.replica.deletes import frees_space
from kvstore.server.replica.space import SpaceMonitor
from tests.datatools.mirror.sites import Sites, a_site, crash, numbered, start, two_sites
from tests.redis.server.conftest import Peer

OLD, NEW = numbered(20, b"old"), numbered(20, b"new")


def kill_in_increment(sites: Sites, *, is_whole: bool, read_only: bool = False) -> None:
    """Leaves B at OLD, with NEW half stored or half applied."""
    sites.run(sites.kv.a.put_many(OLD))
    mirror = sites.mirror(read_only=read_only)
    mirror.catch_up()
    sites.run(sites.kv.a.transaction(then=[Put(*each) for each in NEW.items()]))
    apply, seen = mirror.b.apply, []

    async def count_puts(write: Any, **how: Any) -> Any:
        result = await apply(write, **how)
        if isinstance(write, Put) and (write.key in NEW) == is_whole:
            seen.append(write)
        return result

    mirror.b.apply = count_puts
    sites.until(lambda: seen)
    mirror.end_process()
    crash(sites.a)
    sites.wait(1)
    assert (sites.contents(sites.kv.b) not in (OLD, NEW)) == is_whole


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize(("is_whole", "result"), [(True, NEW), (False, OLD)])
def test_promote_finishes_a_whole_increment_and_drops_an_incomplete_one(
    sites: Sites, is_whole: bool, result: dict[bytes, bytes]
) -> None:
    kill_in_increment(sites, is_whole=is_whole)
    sites.promote(sites.kv.b)
    assert sites.contents(sites.kv.b, reserved=True) == result


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("plain_attempts", [0, 2])
def test_force_allows_deletes_in_a_full_standby_and_the_promotion_keeps_them(
    sites: Sites, plain_attempts: int
) -> None:
    kill_in_increment(sites, is_whole=True, read_only=True)
    kv, (*_, written, deleted) = sites.kv.b, NEW
    with pytest.MonkeyPatch.context() as full:
        full.setattr(SpaceMonitor, "accepts", lambda _self, *write: frees_space(*write))
        for force in [False] * plain_attempts + [True]:
            with pytest.raises(ReadOnly):
                sites.run(kv.delete(deleted))
            with pytest.raises(ResourceExhausted):
                sites.promote(kv, force=force)
        assert "Deletes are allowed now" in sites.kv.warnings[-1]
        sites.run(kv.delete(deleted))
    sites.run(kv.put(written, b"stray"))
    sites.promote(kv)
    kept = {key: value for key, value in NEW.items() if key != deleted}
    assert sites.contents(kv, reserved=True) == kept | {written: b"stray"}


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize(("has_copy", "prefix"), [(False, b""), (True, b""), (True, b"00")])
def test_the_standby_of_a_standby_gets_no_half_increment(
    sites: Sites, has_copy: bool, prefix: bytes
) -> None:
    c = sites.kv.client(a_site(sites.kernel, "c", 1, partitions=2))
    sites.run(sites.kv.a.put_many(OLD))
    sites.mirror_once()
    sites.wait(4)

    async def mirror_to_c() -> None:
        with closing(Mirror(sites.kv.b, c, prefix, sites.kv.warnings.append)) as mirror:
            await mirror.start()
            await mirror.catch_up()

    if has_copy:
        sites.run(mirror_to_c())
    kill_in_increment(sites, is_whole=True)
    waiting = sites.kv.start(mirror_to_c())
    sites.until(lambda: sites.kv.warnings or waiting.done())
    assert sites.contents(c) == (OLD if has_copy else {})
    assert "in the middle of an increment" in sites.kv.warnings[0]
    sites.promote(sites.kv.b)
    sites.result(waiting)
    assert sites.contents(c) == NEW


@pytest.mark.usefixtures("small_batches")
def test_the_restore_of_a_standby_finishes_the_increment_and_ends_the_claim(sites: Sites) -> None:
    kill_in_increment(sites, is_whole=True)
    sites.run(finish_restored_standby(sites.kv.b, sites.kv.warnings.append, BackupAge()))
    assert sites.contents(sites.kv.b, reserved=True) == NEW
    start(sites.a)
    with pytest.raises(InvalidArgument, match="it was promoted"):
        sites.mirror().result()


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("after_s", [0.01, 0.03, 0.05, 0.07, 0.09])
def test_an_interrupted_promotion_locks_out_the_mirror_and_can_be_repeated(
    sites: Sites, after_s: float
) -> None:
    kill_in_increment(sites, is_whole=True)
    start(sites.a)
    process = sites.process()
    process.start(promote(process.b, b"", print))
    sites.until(lambda: process.channels)
    sites.wait(after_s)
    process.end_process()
    if (state := sites.state(sites.kv.b)) is not None:
        if state.is_promoting:
            with pytest.raises(InvalidArgument, match="promotion has begun"):
                sites.mirror().result()
        sites.promote(sites.kv.b)
    assert sites.contents(sites.kv.b, reserved=True) == NEW


@pytest.mark.usefixtures("small_batches")
def test_a_missing_chunk_is_named_and_needs_force(sites: Sites) -> None:
    kill_in_increment(sites, is_whole=True)
    sites.run(sites.kv.b.delete(STATE_KEY_SUFFIX + b"/9000000000001"))
    with pytest.raises(InvalidArgument, match=r"9000000000001.* is missing; --force"):
        sites.promote(sites.kv.b)
    assert sites.promote(sites.kv.b, force=True).mark is None


def test_promote_refuses_an_incomplete_first_copy_and_lets_the_mirror_run(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(updates, "COPY_S_PER_MARK", 0)
    sites.run(sites.kv.a.put_many(OLD))
    mirror = sites.mirror()
    sites.until(lambda: mirror.mirror._changes)
    with pytest.raises(InvalidArgument, match="full copy is incomplete"):
        sites.promote(sites.kv.b)
    mirror.catch_up()
    assert not mirror.warnings


@pytest.mark.parametrize("has_other_keys", [False, True])
def test_old_fences_are_refused_unless_the_cluster_has_locks_of_its_own(
    sites: Sites, has_other_keys: bool
) -> None:
    b = sites.kv.b
    old = Fence("app/lock", sites.run(sites.kv.a.put("app/lock", "holder")))
    sites.mirror_once(b"app/")
    if has_other_keys:
        own = Fence("own/lock", sites.run(b.put("own/lock", "holder")))
    sites.promote(b, b"app/")
    assert sites.run(b.put("app/lock", "next holder")) > old.token
    if has_other_keys:
        sites.run(b.put("own/key", "v", fence=own))
        assert "accepts old fences" in sites.kv.warnings[0]
    else:
        with pytest.raises(Fenced):
            sites.run(b.put("app/key", "v", fence=old))


class NoJournal(OperationJournal):
    def begin(self, *_arguments: object) -> None:
        pass

    end = begin


class Load:
    """The mixed workload, Redis collections and a causal chain on A, and the record of changes."""

    def __init__(self, sites: Sites, random: Random) -> None:
        self.changes: list[Change] = []
        self._sites, self._random = sites, random
        sites.kv.start(self._record())
        sites.wait(0.1)
        self.process = process = sites.process()
        workload, journal = MixedWorkload(b""), NoJournal(lambda: sites.kernel.now_ns)
        for number in (1, 2):
            open_client = partial(process.client, sites.a)
            session = WorkloadSession(number, open_client(), journal, open_client)
            process.start(self._repeat(partial(workload.step, session, random)))
        process.start(self._use_collections())
        process.start(self._write_chain())

    async def _record(self) -> None:
        async with self._sites.kv.a.watch(prefix="", previous=True) as watch:
            async for change in watch:
                self.changes.append(change)

    async def _repeat(self, step: Callable[[], Any]) -> None:
        while True:
            with suppress(KVStoreError):
                await step()
            await asyncio.sleep(0.03)

    async def _write_chain(self) -> None:
        for number in count(1):
            for link in range(4):
                await self.process.a.put(f"chain/{link}", str(number))
            await asyncio.sleep(0.05)

    async def _use_collections(self) -> None:
        async with RedisGateway(lambda _token: self.process.a, GatewaySettings()) as gateway:
            redis, numbers = Peer(gateway), count()

            async def step() -> None:
                jobs = [f"{next(numbers):01000}" for _ in range(4)]
                fields = [word for job in jobs for word in (job[-3:], job)]
                await redis("RPUSH jobs", *jobs)
                await redis("LPOP jobs 2")
                await redis("HSET draft", *fields)
                if self._random.random() < 0.1:
                    await redis("RENAME draft final")

            await self._repeat(step)

    def state_at(self, revisions: dict[int, int]) -> dict[bytes, bytes]:
        last = {e.key: e.value for e in self.changes if e.revision <= revisions[e.partition]}
        return {key: value for key, value in last.items() if value is not None}

    def keys_with_ttl(self, revisions: dict[int, int]) -> set[bytes]:
        """Returns the keys that had a TTL at `revisions`."""
        now = self._sites.run(self._sites.kv.a.get_many_records(self.state_at(revisions)))
        later = (
            each for each in reversed(self.changes) if each.revision > revisions[each.partition]
        )
        records = {**now, **{each.key: each.previous for each in later}}
        return {key for key, record in records.items() if record and record.expiry_ms}


async def read_collections(sites: Sites) -> list[Any]:
    async with RedisGateway(lambda _token: sites.kv.client(sites.b), GatewaySettings()) as gateway:
        return await Peer(gateway).pipeline("LRANGE jobs 0 -1", "HVALS draft", "HVALS final")


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=[pytest.mark.chaos] * (seed >= 2)) for seed in range(100)]
)
def test_source_and_mirror_die_together_at_a_random_moment(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    random = Random(seed)
    monkeypatch.setattr(mirror_module, "TRANSACTION_KEYS", random.choice((3, 3, 1000)))
    monkeypatch.setattr(stored_increment, "BATCH_KEYS", 16)
    monkeypatch.setattr(writer, "BATCH_KEYS", 16)
    with two_sites(seed, nodes=3) as sites:
        load, mirror, b = Load(sites, random), sites.mirror(), sites.kv.b
        mirror.catch_up()
        sites.wait(random.uniform(1, 3))
        if seed % 4:  # most moments are during a transfer
            changes = mirror.mirror._changes
            sites.until(lambda: mirror.mirror._changes > changes)
            sites.wait(random.uniform(0, 0.06))
        for process in (mirror, load.process):
            process.end_process(power_is_on=False)
        crash(sites.a)

        mark = sites.promote(b).mark
        found = sites.contents(b, reserved=True)

        jobs, *hashes = sites.run(read_collections(sites))
        assert [int(job) for job in jobs] == list(range(int(jobs[0]), int(jobs[-1]) + 1))
        assert all(len(value) == 1000 for values in hashes for value in values)
        chain = [int(found[b"chain/%d" % link]) for link in range(4)]
        assert chain == sorted(chain, reverse=True)
        assert chain[0] - chain[-1] <= 1
        start(sites.a)
        sites.wait(5)
        wanted = load.state_at(mark)
        assert found.items() <= wanted.items()
        assert wanted.keys() - found.keys() <= load.keys_with_ttl(mark)
        assert sites.run(b.put("lock", "holder")) > max(each.revision for each in load.changes)


@pytest.mark.parametrize("prefix", [b"", b"app/", b"{app}/"])
def test_the_cursor_of_a_promotion_lists_the_lost_writes_after_a_long_outage(prefix: bytes) -> None:
    async def lost(cursor: str) -> set[tuple[bytes, bytes | None]]:
        found: set[tuple[bytes, bytes | None]] = set()
        async with sites.kv.a.watch(cursor=cursor) as changes:
            while some := await changes.take(100, wait_s=5):
                found.update((each.key, each.value) for each in some)
        return found

    with two_sites(a={"history_s": 60}) as sites:
        sites.run(sites.kv.a.put_many(numbered(20, prefix=prefix)))
        sites.mirror_once(prefix)
        sites.run(sites.kv.a.put(prefix + b"0001", b"lost", ttl=3600))
        sites.run(sites.kv.a.delete(prefix + b"0002"))
        crash(sites.a)
        options, args = Mock(), Namespace(prefix=prefix, force=False, accept_old_fences=False)
        sites.run(run_promote(sites.kv.b, options, args))
        sites.wait(200)
        start(sites.a)
        sites.wait(20)
        listed = sites.run(lost(options.show.call_args.args[2]["cursor"]))
        assert listed == {(prefix + b"0001", b"lost"), (prefix + b"0002", None)}
