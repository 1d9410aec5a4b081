"""A mirror between two real clusters with different numbers of partitions."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace

import pytest

from kvstore import (
    AsyncClient,
    AsyncWatch,
    Delete,
    Fenced,
    HistoryGone,
    InvalidArgument,
    LocalCluster,
    OutcomeUnknown,
    Put,
)
from kvstore.mirror import mirror as mirror_module
from kvstore.mirror.compare import compare
from kvstore.mirror.mirror import Mirror
from kvstore.mirror.sides import STATE_KEY_SUFFIX
from kvstore.mirror.target import MirrorState, MirrorTarget

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def clusters() -> Iterator[tuple[LocalCluster, LocalCluster]]:
    with (
        LocalCluster(nodes=1, partitions=2, settings={"history_bytes": 1 << 20}) as source,
        LocalCluster(nodes=1, partitions=5, settings={"value_bytes_max": 64 << 10}) as target,
    ):
        yield source, target


@dataclass
class Pair:
    """Clients of both clusters, and the prefix of one test."""

    source: AsyncClient
    target: AsyncClient
    prefix: bytes
    warnings: list[str] = field(default_factory=list)

    @property
    def original(self) -> AsyncClient:
        return self.source.prefixed(self.prefix)

    @property
    def copy(self) -> AsyncClient:
        return self.target.prefixed(self.prefix)

    def mirror(self) -> Mirror:
        return Mirror(self.source, self.target, self.prefix, self.warnings.append)

    @asynccontextmanager
    async def mirroring(self, *, overwrite: bool = False) -> AsyncIterator[Running]:
        mirror = self.mirror()
        await mirror.start(overwrite=overwrite)
        task = asyncio.create_task(mirror.run())
        try:
            yield Running(mirror, task)
        finally:
            task.cancel()
            await asyncio.wait((task,))

    async def copied(self) -> dict[bytes, bytes]:
        return {key: value async for key, value in self.copy.scan() if key != STATE_KEY_SUFFIX}

    async def saved(self) -> dict[str, object]:
        """Waits until the target has the state of a finished copy, and returns that."""
        while (state := json.loads(await self.copy.get(STATE_KEY_SUFFIX)))["has_stale_keys"]:
            await asyncio.sleep(0.01)
        return state

    async def differences(self) -> dict[bytes, str]:
        found = await compare(self.source, self.target, self.prefix, settle_s=0)
        return {key.removeprefix(self.prefix): how for key, how in found.differences.items()}


@dataclass
class Running:
    mirror: Mirror
    task: asyncio.Task[object]

    async def caught_up(self) -> None:
        """Waits until the reported lag says that the target has all writes up to now."""
        now_s = asyncio.get_running_loop().time
        since_s = now_s()
        while True:
            waited_s = now_s() - since_s  # first, so that a pause makes the lag seem longer
            lag_s = self.mirror.status.lag_s
            if lag_s is not None and lag_s < waited_s:
                return
            if self.task.done():
                self.task.result()
            await asyncio.sleep(0.01)


@pytest.fixture
async def pair(
    clusters: tuple[LocalCluster, LocalCluster],
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
) -> AsyncIterator[Pair]:
    for name, value in {
        "SAVE_INTERVAL_S": 0,
        "SAMPLE_INTERVAL_S": 0.02,
        "RETRY_S": 0,
        "SWEEP_PAGE_KEYS": 3,
    }.items():
        monkeypatch.setattr(mirror_module, name, value)
    source, target = (AsyncClient(each.endpoints, timeout_s=30) for each in clusters)
    async with source, target:
        yield Pair(source, target, f"{request.node.name}/".encode())


def numbered(count: int, value: bytes = b"v") -> dict[bytes, bytes]:
    return {b"%03d" % number: value for number in range(count)}


async def test_a_mirror_copies_a_prefix_and_follows_puts_deletes_and_transactions(
    pair: Pair,
) -> None:
    await pair.source.put("outside", "x")
    await pair.original.put_many(numbered(30))
    async with pair.mirroring() as running:
        await running.caught_up()
        assert await pair.copied() == numbered(30)
        await pair.original.delete_range(start="002")
        await pair.original.transaction(then=[Delete("000"), *(Put(key, "t") for key in "abc")])
        await pair.original.get_many(["000", *"abc"])  # all partitions have now applied it
        await running.caught_up()
        assert await pair.copied() == {b"001": b"v", b"a": b"t", b"b": b"t", b"c": b"t"}
    assert await pair.target.get("outside") is None
    assert not pair.warnings


async def test_a_mirror_follows_ttls_as_they_are_set_changed_and_removed(pair: Pair) -> None:
    await pair.original.put_many(dict.fromkeys(("kept", "longer", "removed"), "v"), ttl=1000)
    async with pair.mirroring() as running:
        await running.caught_up()
        await pair.original.touch("longer", 5000)
        await pair.original.touch("removed", None)
        await pair.original.put("brief", "v", ttl=0.001)
        await pair.original.wait_for("brief", "gone")
        await running.caught_up()
    assert 500 < await pair.copy.ttl("kept") <= 1000
    assert 4500 < await pair.copy.ttl("longer") <= 5000
    assert await pair.copy.ttl("removed") is None
    await pair.copy.wait_for("brief", "gone")


async def test_a_restarted_mirror_resumes_from_the_cursor_in_the_target(pair: Pair) -> None:
    await pair.original.put_many(numbered(30))
    async with pair.mirroring():
        await pair.saved()
    await pair.original.delete("007")
    async with pair.mirroring() as running:
        await running.caught_up()
        assert running.mirror.status.changes == 1
    assert await pair.differences() == {}


async def test_after_a_trimmed_history_a_mirror_copies_again_and_removes_stale_keys(
    pair: Pair,
) -> None:
    await pair.original.put_many(numbered(10))
    async with pair.mirroring():
        cursor = (await pair.saved())["cursor"]
    await pair.original.delete_range(start="001", end="010")
    await pair.original.put("000", "new")
    with suppress(HistoryGone):
        while True:
            await pair.source.put_many({f"filler/{each}": bytes(50_000) for each in range(8)})
            async with pair.source.watch(cursor=cursor):
                await asyncio.sleep(0.05)
    async with pair.mirroring() as running:
        await running.caught_up()
    assert await pair.copied() == {b"000": b"new"}
    assert "copying all keys again" in pair.warnings[0]


def pretend_recovery(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the source's map report a recovery, which its watches have not noticed yet."""
    cluster_map = pair.source.cluster_map

    async def recovered() -> object:
        return replace(await cluster_map(), recovery_index=1)

    monkeypatch.setattr(pair.source, "cluster_map", recovered)


async def test_after_a_recovery_of_the_source_a_mirror_starts_only_with_overwrite(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair.original.put("key", "v")
    async with pair.mirroring():
        await pair.saved()
    pretend_recovery(pair, monkeypatch)
    with pytest.raises(InvalidArgument, match=r"source was recovered.*--overwrite"):
        await pair.mirror().start()
    for overwrite in (True, False):
        async with pair.mirroring(overwrite=overwrite) as running:
            await running.caught_up()


@pytest.mark.parametrize("moment", ["before-the-copy", "while-following", "while-reading-ttls"])
async def test_a_recovery_of_the_source_stops_the_mirror_before_it_deletes_the_last_copy(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, moment: str
) -> None:
    async def lost_history(*_arguments: object, **_options: object) -> None:
        pretend_recovery(pair, monkeypatch)
        raise HistoryGone("recovered")

    async def lost_key(_key: bytes) -> float:
        pretend_recovery(pair, monkeypatch)
        return 0.0

    await pair.copy.put("key", "last copy")
    await pair.original.put("key", "older")
    mirror = pair.mirror()
    await mirror.start(overwrite=True)
    if moment == "before-the-copy":
        pretend_recovery(pair, monkeypatch)
    elif moment == "while-following":
        monkeypatch.setattr(AsyncWatch, "take", lost_history)
    else:
        monkeypatch.setattr(pair.source, "ttl", lost_key)
    with pytest.raises(InvalidArgument, match="source was recovered"):
        await mirror.run()
    assert await pair.copied() == {b"key": b"last copy"}
    assert not pair.warnings


async def test_a_write_with_an_unknown_outcome_cannot_land_after_newer_ones(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    apply, delayed = pair.target.apply, list[Callable[[], object]]()

    async def delay_the_first_put(write: Put | Delete, **how: object) -> object:
        if write.key == pair.prefix + b"key" and not delayed:
            delayed.append(lambda: apply(write, **how))
            raise OutcomeUnknown("no response")
        return await apply(write, **how)

    monkeypatch.setattr(pair.target, "apply", delay_the_first_put)
    await pair.original.put("key", "old")
    async with pair.mirroring() as running:
        await running.caught_up()
        await pair.original.put("key", "new")
        await running.caught_up()
    with pytest.raises(Fenced):
        await delayed[0]()
    assert await pair.copied() == {b"key": b"new"}
    assert pair.warnings == ["target: no response; trying again"]


async def test_a_second_mirror_fences_the_first_even_if_nothing_changes(pair: Pair) -> None:
    async with pair.mirroring() as first:
        await pair.saved()
        async with pair.mirroring() as second:
            with pytest.raises(Fenced, match="another mirror has taken over"):
                await first.task
            await pair.original.put("key", "v")
            await second.caught_up()
    assert await pair.copied() == {b"key": b"v"}


async def test_a_superseded_mirror_can_write_to_no_partition_and_cannot_return(pair: Pair) -> None:
    former, later = MirrorTarget(pair.target, pair.prefix), MirrorTarget(pair.target, pair.prefix)
    state = await former.take_over(MirrorState("cluster", "former"), overwrite=False)
    await later.take_over(MirrorState("cluster", "later"), overwrite=False)
    for key in numbered(40):
        with pytest.raises(Fenced):
            await former.write([Put(pair.prefix + key, "stale")])
    with pytest.raises(Fenced):
        await former.save(MirrorState("cluster", "former", "cursor"))
    with pytest.raises(Fenced):
        await former.reclaim(state)
    assert await pair.copied() == {}


@pytest.mark.parametrize(
    ("key", "value", "refusal"),
    [
        (b"own", "v", "and is not a mirror"),
        (STATE_KEY_SUFFIX, "[]", "is not a mirror state of this release"),
        (STATE_KEY_SUFFIX, None, "it mirrors cluster lost, not"),
    ],
    ids=["keys", "garbage", "source"],
)
async def test_foreign_data_in_the_target_is_replaced_only_with_overwrite(
    pair: Pair, key: bytes, value: str | None, refusal: str
) -> None:
    if value is None:
        await MirrorTarget(pair.target, pair.prefix).take_over(
            MirrorState("lost", "x"), overwrite=False
        )
    else:
        await pair.copy.put(key, value)
    await pair.original.put("key", "v")
    with pytest.raises(InvalidArgument, match=f"^target: .*{refusal}.*--overwrite"):
        await pair.mirror().start()
    async with pair.mirroring(overwrite=True) as running:
        await running.caught_up()
    assert await pair.copied() == {b"key": b"v"}


async def test_a_cluster_is_not_mirrored_into_itself(pair: Pair) -> None:
    with pytest.raises(InvalidArgument, match="are the same cluster"):
        await Mirror(pair.source, pair.source, pair.prefix).start(overwrite=True)
    assert await pair.original.count() == 0


async def test_the_state_key_of_another_mirror_in_the_source_is_not_copied(pair: Pair) -> None:
    await pair.original.put(STATE_KEY_SUFFIX, "of another mirror")
    async with pair.mirroring() as running:
        await running.caught_up()
        assert (await pair.saved())["format"] == 1


async def test_keys_that_only_resemble_the_state_key_are_mirrored(pair: Pair) -> None:
    similar = {b"docs/" + STATE_KEY_SUFFIX + b".md": b"1", STATE_KEY_SUFFIX + b"/notes": b"2"}
    await pair.original.put_many(similar)
    assert (await pair.differences()).keys() == similar.keys()
    async with pair.mirroring() as running:
        await running.caught_up()
    assert await pair.copied() == similar


async def test_a_value_that_the_target_refuses_stops_the_mirror_and_is_reported(pair: Pair) -> None:
    await pair.original.put("large", bytes(65 << 10))
    async with pair.mirroring() as running:
        with pytest.raises(InvalidArgument, match=r"^target: key b'.*/large': .*limit"):
            await running.task


async def test_a_comparison_finds_each_kind_of_difference(pair: Pair) -> None:
    await pair.original.put_many({"equal": "1", "missing": "1", "other": "1", "ttl": "1"})
    await pair.copy.put_many({"a-surplus": "1", "equal": "1", "other": "2", "z-surplus": "1"})
    await pair.copy.put("ttl", "1", ttl=1000)
    assert await pair.differences() == {
        b"a-surplus": "only in the target",
        b"missing": "only in the source",
        b"other": "the values differ",
        b"ttl": "only one has a TTL",
        b"z-surplus": "only in the target",
    }


async def test_a_comparison_waits_for_a_key_in_flight(pair: Pair) -> None:
    await pair.original.put("late", "v")
    puts: list[asyncio.Task[int]] = []
    found = await compare(
        pair.source,
        pair.target,
        pair.prefix,
        settle_s=200,
        progress=lambda _keys: puts.append(asyncio.create_task(pair.copy.put("late", "v"))),
    )
    await asyncio.gather(*puts)
    assert (found.keys, found.differences) == (1, {})
