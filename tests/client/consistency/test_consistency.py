"""Reads by consistency level: their routing, their receipts, and session tokens."""

import asyncio
from random import Random

import pytest

from kvstore import AsyncClient, Consistency, Seen, Stale
from kvstore.codec.read_level import decode_level_read
from kvstore.codec.tokens import encode_session_token
from kvstore.errors import InvalidArgument, Unavailable
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.client import fake_cluster as fake
from tests.client.fake_cluster import FakeCluster, dispatcher_of

pytestmark = pytest.mark.usefixtures("no_late_reads")

SESSION = kv_pb2.SECTION_KIND_READ_SESSION
STALE = kv_pb2.SECTION_KIND_READ_STALE
READ = kv_pb2.SECTION_KIND_READ
LEVELS = (Consistency.SESSION, Stale(5.0))


def nodes_asked(cluster: FakeCluster, kind: int) -> list[int]:
    return [node.replica for node in cluster.nodes.values() if node.sections(kind)]


def bounds(cluster: FakeCluster, kind: int) -> list[int]:
    """Returns the minimum index or staleness bound of every section of that kind."""
    return [
        decode_level_read(body)[0]
        for node in cluster.nodes.values()
        for call in node.calls
        for each, body in zip(call.kinds, call.bodies, strict=True)
        if each == kind
    ]


# --- routing


async def test_linearizable_reads_go_to_the_leader_alone_and_open_no_other_lane(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("key", "value")
    for _ in range(6):
        assert await kv.get("key") == b"value"
        assert await kv.get("key", consistency="linearizable") == b"value"
    leader = cluster.leader_of(b"key")
    assert nodes_asked(cluster, READ) == [leader.replica]
    assert {lane.node.replica for lane in dispatcher_of(kv).lanes} == {leader.replica}


@pytest.mark.parametrize("level", LEVELS)
async def test_session_and_stale_reads_are_spread_over_all_replicas(
    kv: AsyncClient, cluster: FakeCluster, level: Consistency | Stale
) -> None:
    await kv.put("key", "value")
    for _ in range(9):
        assert await kv.get("key", consistency=level) == b"value"
    kind = STALE if isinstance(level, Stale) else SESSION
    assert [node.sections(kind) for node in cluster.nodes.values()] == [3, 3, 3]


async def test_concurrent_reads_are_batched_per_consistency_level(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("key", "value")
    cluster.nodes[1].calls.clear()
    levels = ("session", Stale(5.0), Stale(60.0), "linearizable")
    answers = await asyncio.gather(
        *(kv.read("key", consistency=level) for level in levels for _ in range(20))
    )
    assert {answer.value for answer in answers} == {b"value"}
    counts = [
        sum(node.sections(kind) for node in cluster.nodes.values()) for kind in (SESSION, STALE)
    ]
    assert counts == [1, 1]
    assert bounds(cluster, STALE) == [5000], "the strictest bound serves all"


async def test_a_lagging_replica_is_skipped_for_a_while(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("key", "value")
    behind = next(node for node in cluster.nodes.values() if node is not cluster.leader_of(b"key"))
    behind.is_behind = True
    for _ in range(12):
        assert await kv.get("key", consistency="session") == b"value"
    assert behind.sections(SESSION) == 1


@pytest.mark.parametrize("level", LEVELS)
async def test_the_leader_serves_the_read_if_all_followers_lag(
    kv: AsyncClient, cluster: FakeCluster, level: Consistency | Stale
) -> None:
    await kv.put("key", "value")
    for node in cluster.nodes.values():
        node.is_behind = True
    for _ in range(6):
        answer = await kv.read("key", consistency=level)
        assert answer.value == b"value"
        assert answer.receipt.node == cluster.leader_of(b"key").name


@pytest.mark.parametrize("level", LEVELS)
async def test_session_and_stale_reads_fail_over_from_a_stopped_follower(
    kv: AsyncClient, cluster: FakeCluster, level: Consistency | Stale
) -> None:
    await kv.put("key", "value")
    gone = next(node for node in cluster.nodes.values() if node is not cluster.leader_of(b"key"))
    assert await kv.get("key", consistency=level) == b"value"
    await gone.stop()
    for _ in range(12):
        assert await kv.get("key", consistency=level) == b"value"


async def test_a_node_that_hangs_is_skipped_after_one_call(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("key", "value")
    hung = next(node for node in cluster.nodes.values() if node is not cluster.leader_of(b"key"))
    hung.always = fake.hang
    for _ in range(12):
        assert await kv.get("key", consistency="session") == b"value"
    assert hung.sections(SESSION) == 1


async def test_followers_serve_session_reads_while_the_leader_is_down(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("key", "value")
    await cluster.leader_of(b"key").stop()
    for _ in range(12):
        assert await kv.get("key", consistency="session") == b"value"


async def test_a_read_that_no_replica_can_serve_reports_why(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    for node in cluster.nodes.values():
        node.always = fake.every_section(kv_pb2.SECTION_STATUS_BEHIND, "has applied entry 3")
    with pytest.raises(Unavailable, match="has applied entry 3"):
        await kv.get("key", consistency="session", timeout_s=0.3)


# --- receipts


async def test_a_read_receipt_names_the_node_and_the_state_that_served_it(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    revision = await kv.put("key", "value")
    for level in ("linearizable", "session", Stale(5.0)):
        receipt = (await kv.read("key", consistency=level)).receipt
        assert receipt.partition == cluster.partition_of(b"key")
        assert (receipt.term, receipt.revision, receipt.index) == (7, revision, revision + 1)
        assert receipt.node in {node.name for node in cluster.nodes.values()}
        assert receipt.level == ("stale" if isinstance(level, Stale) else level)
        assert receipt.age_s == (0.007 if isinstance(level, Stale) else None)


async def test_a_read_of_a_missing_key_has_a_receipt_too(kv: AsyncClient) -> None:
    answer = await kv.read("nothing", consistency="session")
    assert (answer.record, answer.value) == (None, None)
    assert answer.receipt.index == 1


# --- sessions


async def test_a_session_read_requires_the_highest_index_the_client_has_written_or_read(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.get("key", consistency="session")
    assert bounds(cluster, SESSION) == [0], "it has seen nothing yet"
    for number in range(3):
        revision = await kv.put("key", str(number))
        await kv.get("key", consistency="session")
        assert max(bounds(cluster, SESSION)) == revision + 1
    partition = cluster.partitions[cluster.partition_of(b"key")]
    partition.revision += 10
    await kv.get("key", consistency=Stale(5.0))
    await kv.get("key", consistency="session")
    assert max(bounds(cluster, SESSION)) == partition.revision + 1


async def test_a_token_transfers_a_session_to_another_client(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    revision = await kv.put("key", "value")
    other = cluster.keys_of((cluster.partition_of(b"key") + 1) % 4, 1)[0]
    async with AsyncClient(cluster.endpoints, random=Random(2)) as second:
        assert second.token() == encode_session_token("", {}), "it has seen nothing"
        await second.merge_token(second.token())
        await second.merge_token(kv.token())
        await second.get("key", consistency="session")
        await second.get(other, consistency="session")
        assert second.token() != kv.token(), "it has read another partition, too"
    assert sorted(bounds(cluster, SESSION)) == [0, revision + 1]


async def test_merging_an_older_token_does_not_move_the_session_back(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("key", "1")
    old = kv.token()
    await kv.put("key", "2")
    new = kv.token()
    await kv.merge_token(old)
    assert kv.token() == new


async def test_foreign_and_damaged_tokens_are_rejected(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("key", "1")
    token = kv.token()
    for bad, why in (
        (encode_session_token("elsewhere", {0: 1}), "for cluster elsewhere"),
        (encode_session_token(fake.CLUSTER_ID, {4: 1}), "names partition 4; there are 4"),
        (token[:-2], "cannot be used"),
        ("B" + token[1:], "cannot be used"),
        ("", "cannot be used"),
        ("§", "cannot be used"),
        (b"bytes", "must be a str, not bytes"),
    ):
        with pytest.raises(InvalidArgument, match=why):
            await kv.merge_token(bad)  # type: ignore[arg-type]  # one of them is no str
    assert kv.token() == token


async def test_a_token_from_the_future_is_refused_and_changes_nothing(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    revision = await kv.put("key", "1")
    token, partition = kv.token(), cluster.partition_of(b"key")
    true = {(partition + 1) % 4: 1, partition: revision + 1}
    for index in (revision + 2, 1 << 62, (1 << 64) - 1):
        forged = encode_session_token(fake.CLUSTER_ID, true | {partition: index})
        with pytest.raises(InvalidArgument, match=f"names index {index} of partition {partition}"):
            await kv.merge_token(forged)
    assert kv.token() == token
    await kv.get("key", consistency="session")
    assert max(bounds(cluster, SESSION)) == revision + 1


async def test_a_token_is_confirmed_by_followers_while_nobody_leads(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    revision = await kv.put("key", "1")
    partition = cluster.partition_of(b"key")
    async with AsyncClient(cluster.endpoints, random=Random(2), timeout_s=1) as second:
        cluster.partitions[partition].leader = 0
        await second.merge_token(kv.token())
        assert second.index_of(b"key") == revision + 1
        forged = encode_session_token(fake.CLUSTER_ID, {partition: revision + 2})
        with pytest.raises(Unavailable):
            await second.merge_token(forged)
        assert second.index_of(b"key") == revision + 1


async def test_min_index_overrides_the_seen_index_of_a_session_read(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("key", "1")
    await kv.read("key", consistency="session", min_index=1)
    assert bounds(cluster, SESSION) == [1]
    with pytest.raises(InvalidArgument, match="min_index is 1; it is for session reads only"):
        await kv.read("key", min_index=1)
    with pytest.raises(InvalidArgument, match="min_index is -1; it must be 0 to"):
        await kv.read("key", consistency="session", min_index=-1)


async def test_reads_with_an_unreachable_index_do_not_block_other_session_reads(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("key", "1")
    cluster.partitions[cluster.partition_of(b"key")].leader = 0
    named = Seen(dict.fromkeys(range(4), 1 << 62))
    waiting = [
        asyncio.ensure_future(kv.get("key", consistency=named, timeout_s=1)),
        asyncio.ensure_future(anext(kv.scan_keys(consistency=named, timeout_s=1))),
    ]
    for _ in range(20):
        assert await kv.get("key", consistency="session") == b"1"
        assert [key async for key in kv.scan_keys(consistency="session")] == [b"key"]
    assert not any(each.done() for each in waiting)
    for each in waiting:
        with pytest.raises(Unavailable):
            await each


# --- arguments


async def test_invalid_consistency_levels_and_staleness_bounds_are_rejected(
    kv: AsyncClient,
) -> None:
    for bad, why in (
        ("stale", "say how old"),
        (Consistency.STALE, "say how old"),
        ("eventual", "'linearizable', 'session', Stale"),
        (None, "consistency is None"),
    ):
        with pytest.raises(InvalidArgument, match=why):
            await kv.get("key", consistency=bad)  # type: ignore[arg-type]  # one is no level
    for bound in (-1, float("nan"), float("inf"), 1e6, "5", True):
        with pytest.raises(InvalidArgument, match="max_staleness_s"):
            Stale(bound)  # type: ignore[arg-type]  # some are no numbers
