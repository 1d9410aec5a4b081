"""Reverse scans, cursors and consistent scans; `count` and `delete_range`."""

import asyncio
import contextlib
from collections.abc import Callable
from random import Random
from typing import Any

import grpc
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvstore import AsyncClient
from kvstore.client.scan import range_ops as sweeps
from kvstore.client.scan import scan as scan_module
from kvstore.codec.scan import ViewAction, decode_page
from kvstore.errors import InvalidArgument, OutcomeUnknown, ScanExpired, Unavailable
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.client import fake_cluster as fake
from tests.client.fake_cluster import FakeCluster, FakePartition, dispatcher_of
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("scans_by_leaders")

Entries = dict[bytes, bytes]


@pytest.fixture
async def filled(kv: AsyncClient, cluster: FakeCluster) -> Entries:
    """300 entries, and pages of at most 7 keys."""
    cluster.page_keys_max = 7
    entries = {f"{i % 3}/{i:03}".encode(): f"value-{i}".encode() for i in range(300)}
    await asyncio.gather(*(kv.put(key, value) for key, value in entries.items()))
    return entries


async def keys_of(scan: Any) -> list[bytes]:
    return [key async for key in scan]


# --- in reverse


@pytest.mark.parametrize(
    ("bounds", "wanted"),
    [
        ({}, lambda key: True),
        ({"prefix": b"1/"}, lambda key: key.startswith(b"1/")),
        ({"prefix": "1/", "start": "1/150"}, lambda key: b"1/150" <= key < b"10"),
        ({"start": "1/", "end": "1/150"}, lambda key: b"1/" <= key < b"1/150"),
        ({"start": "1/", "end": "1/"}, lambda key: False),
    ],
)
@pytest.mark.parametrize("limit", [None, 0, 1, 5, 50, 1000])
async def test_a_reverse_scan_goes_from_the_last_key_down(
    kv: AsyncClient,
    filled: Entries,
    bounds: dict[str, Any],
    wanted: Callable[[bytes], bool],
    limit: int | None,
) -> None:
    expected = sorted((key for key in filled if wanted(key)), reverse=True)[:limit]
    assert await keys_of(kv.scan_keys(**bounds, limit=limit, reverse=True)) == expected
    entries = [entry async for entry in kv.scan(**bounds, limit=limit, reverse=True)]
    assert entries == [(key, filled[key]) for key in expected]


async def test_a_reverse_scan_orders_keys_with_a_common_prefix_correctly(kv: AsyncClient) -> None:
    keys = [b"a", b"a\0", b"a\0\0", b"a\xff", b"a\xff\xff", b"ab", b"b", b"\xff"]
    await asyncio.gather(*(kv.put(key, "") for key in keys))
    assert await keys_of(kv.scan_keys(reverse=True)) == sorted(keys, reverse=True)


@pytest.mark.parametrize("reverse", [False, True])
async def test_no_page_repeats_the_last_key_of_the_one_before(
    kv: AsyncClient, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, reverse: bool
) -> None:
    """The merge would hide the repetition, but a scan with one key per page would never end."""
    keys = sorted(cluster.keys_of(0, 6), reverse=reverse)
    await kv.put_many(dict.fromkeys(keys, ""))
    cluster.page_keys_max = 2
    sent: list[bytes] = []
    scan = FakePartition.scan

    def recorded(*arguments: Any) -> bytes | None:
        page = scan(*arguments)
        sent.extend(decode_page(page).keys)
        return page

    monkeypatch.setattr(FakePartition, "scan", recorded)
    assert await keys_of(kv.scan_keys(reverse=reverse)) == keys
    assert sent == keys


async def test_reverse_is_true_or_false(kv: AsyncClient) -> None:
    with pytest.raises(InvalidArgument, match="reverse must be True or False, not int"):
        kv.scan(reverse=1)  # type: ignore[arg-type]  # what is tested


# --- cursors


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("given_first", [0, 1, 57, 99, 100])
async def test_a_scan_resumes_from_its_cursor_in_another_client(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries, reverse: bool, given_first: int
) -> None:
    whole = await keys_of(kv.scan_keys(prefix="1/", reverse=reverse))
    scan = kv.scan(prefix="1/", reverse=reverse)
    first = [(await anext(scan))[0] for _ in range(given_first)]
    cursor = scan.cursor
    await scan.aclose()
    async with AsyncClient(cluster.endpoints, random=Random(2)) as other:
        rest = await keys_of(other.scan_keys(cursor=cursor))
        limited = await keys_of(other.scan_keys(cursor=cursor, limit=10))
    assert first + rest == whole
    assert limited == rest[:10]


async def test_paging_with_cursors_returns_every_key_once(kv: AsyncClient, filled: Entries) -> None:
    found: list[bytes] = []
    scan = kv.scan_keys(limit=13)
    while page := await keys_of(scan):
        found += page
        scan = kv.scan_keys(cursor=scan.cursor, limit=13)
    assert found == sorted(filled)


async def test_a_resumed_scan_sees_keys_written_after_the_cursor_position(
    kv: AsyncClient, filled: Entries
) -> None:
    scan = kv.scan_keys(prefix="1/", limit=5)
    found = await keys_of(scan)
    await kv.put(b"0/before", "")
    await kv.put(found[-1] + b"x", "")
    assert (await keys_of(kv.scan_keys(cursor=scan.cursor)))[0] == found[-1] + b"x"


async def test_a_cursor_of_another_cluster_is_refused(kv: AsyncClient, filled: Entries) -> None:
    scan = kv.scan_keys()
    await anext(scan)
    async with fake.running() as other:
        other.cluster_id = "elsewhere"
        async with AsyncClient(other.endpoints) as foreign_client:
            with pytest.raises(InvalidArgument, match="is for cluster fake-cluster, not elsewhere"):
                await anext(foreign_client.scan_keys(cursor=scan.cursor))
    await scan.aclose()


@pytest.mark.parametrize(
    ("change", "why"),
    [
        (lambda text: text[:-1], "damaged"),
        (lambda text: "", "damaged, or no cursor at all"),
        (lambda text: "restart the scan", "not base64"),
        (lambda text: text[:5] + ("A" if text[5] != "A" else "B") + text[6:], "checksum"),
        (lambda text: "é" + text, "not base64"),
    ],
)
async def test_a_damaged_cursor_is_refused_at_the_call(
    kv: AsyncClient, change: Callable[[str], str], why: str
) -> None:
    cursor = kv.scan_keys(prefix="1/").cursor
    with pytest.raises(InvalidArgument, match=f"the cursor cannot be used.*{why}"):
        kv.scan_keys(cursor=change(cursor))


@pytest.mark.parametrize("more", [{"prefix": "a"}, {"start": "a"}, {"end": "b"}, {"reverse": True}])
async def test_a_cursor_must_be_a_str_and_belong_to_the_same_range(
    kv: AsyncClient, more: dict[str, Any]
) -> None:
    cursor = kv.scan_keys().cursor
    with pytest.raises(InvalidArgument, match="another range or direction"):
        kv.scan_keys(cursor=cursor, **more)
    with pytest.raises(InvalidArgument, match="cursor must be a str, not bytes"):
        kv.scan_keys(cursor=cursor.encode())  # type: ignore[arg-type]  # what is tested


# --- consistent scans


async def overwrite(kv: AsyncClient, filled: Entries) -> None:
    """Changes, adds and deletes keys everywhere."""
    await asyncio.gather(
        *(kv.put(key, "changed") for key in list(filled)[::2]),
        *(kv.delete(key) for key in list(filled)[1::3]),
        *(kv.put(key + b"x", "new") for key in filled),
    )


def views(cluster: FakeCluster) -> int:
    return sum(len(partition.views) for partition in cluster.partitions)


@pytest.mark.parametrize("reverse", [False, True])
async def test_a_consistent_scan_returns_the_data_as_of_its_start(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries, reverse: bool
) -> None:
    revisions = {number: each.revision for number, each in enumerate(cluster.partitions)}
    scan = kv.scan(consistent=True, reverse=reverse)
    found = [await anext(scan)]
    assert scan.revisions == revisions
    await overwrite(kv, filled)
    found += [entry async for entry in scan]
    assert found == sorted(filled.items(), reverse=reverse)
    assert scan.revisions == revisions
    assert views(cluster) == 0


async def test_a_plain_scan_has_no_revisions(kv: AsyncClient, filled: Entries) -> None:
    scan = kv.scan()
    await keys_of(scan)
    assert scan.revisions == {}


async def test_an_empty_consistent_scan_has_revisions(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries
) -> None:
    scan = kv.scan(prefix="none", consistent=True)
    assert await keys_of(scan) == []
    assert scan.revisions == {n: each.revision for n, each in enumerate(cluster.partitions)}
    assert views(cluster) == 0


async def test_a_consistent_scan_that_is_left_early_closes_its_views(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries
) -> None:
    async with contextlib.aclosing(kv.scan(consistent=True)) as scan:
        await anext(scan)
        assert views(cluster) == len(cluster.partitions)
    assert views(cluster) == 0


async def test_a_garbage_collected_consistent_scan_closes_its_views(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries
) -> None:
    scan = kv.scan(consistent=True)
    await anext(scan)
    del scan
    await until(lambda: views(cluster) == 0)


async def test_a_consistent_scan_whose_view_is_gone_raises(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries
) -> None:
    scan = kv.scan_keys(consistent=True)
    assert await anext(scan) == min(filled)
    cluster.partitions[1].views.clear()
    with pytest.raises(ScanExpired, match="the view is gone"):
        await keys_of(scan)
    assert views(cluster) == 0


async def test_a_page_of_another_revision_is_not_mixed_in(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries
) -> None:
    scan = kv.scan_keys(consistent=True)
    await anext(scan)
    for partition in cluster.partitions:
        for number, (data, revision) in list(partition.views.items()):
            partition.views[number] = data, revision + 1
    with pytest.raises(ScanExpired, match="restart the scan"):
        await keys_of(scan)


async def test_a_retried_open_request_reuses_the_view_that_it_opened(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries
) -> None:
    node = cluster.nodes[1]
    node.faults.append(fake.apply_then_abort)
    scan = kv.scan_keys(consistent=True)
    assert await anext(scan) == min(filled)
    opened = [s.view for s in cluster.partitions[0].scans if s.view_action is ViewAction.OPEN]
    assert len(opened) == 2
    assert views(cluster) == len(cluster.partitions)
    await scan.aclose()


async def test_views_that_wait_for_their_turn_are_kept_alive(
    kv: AsyncClient, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Most keys are in one partition, and all keys of another partition sort after them."""
    monkeypatch.setattr(scan_module, "KEEP_ALIVE_AFTER_S", 0.0)
    cluster.page_keys_max = 5
    early = [b"{t}%03d" % number for number in range(60)]
    waiting = next(n for n in range(4) if n != cluster.partition_of(early[0]))
    last = [b"~" + key for key in cluster.keys_of(waiting, 40) if cluster.partition_of(b"~" + key)]
    await asyncio.gather(*(kv.put(key, "") for key in early + last))
    scan = kv.scan_keys(consistent=True)
    assert await keys_of(scan) == sorted(early + last)
    kept = [s for p in cluster.partitions for s in p.scans if s.view_action is ViewAction.KEEP]
    assert len(kept) > 5
    assert len({s.view for s in kept}) == 1


async def test_views_are_kept_alive_while_the_reader_pauses(
    kv: AsyncClient,
    cluster: FakeCluster,
    filled: Entries,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(scan_module, "KEEP_ALIVE_AFTER_S", 0.01)
    monkeypatch.setattr(scan_module, "PAUSE_S_MAX", 0.05)
    cluster.page_keys_max = 5

    def kept() -> int:
        actions = [s.view_action for p in cluster.partitions for s in p.scans]
        return actions.count(ViewAction.KEEP)

    async with contextlib.aclosing(kv.scan_keys(consistent=True)) as scan:
        await anext(scan)
        merge = scan._merge
        await until(lambda: merge._paused_s > 0.05)
        lanes = dispatcher_of(kv).lanes
        await until(lambda: not any(list(lane.in_flight) for lane in lanes))
        before = kept()
        assert before >= 4 * len(cluster.partitions)
        await asyncio.sleep(0.05)
        assert kept() == before, "keep-alives stop after a long pause"
        assert len(await keys_of(scan)) == len(filled) - 1


async def test_prefetches_that_fail_while_the_reader_pauses_are_retried(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore.client.dispatch.dispatcher.backoff_s", lambda *_: 0.01)
    scan = kv.scan_keys(timeout_s=0.5)
    first = await anext(scan)
    for node in cluster.nodes.values():
        node.always = fake.every_section(kv_pb2.SECTION_STATUS_UNAVAILABLE)
    merge = scan._merge
    ahead = [part._next for part in merge._parts if part._next is not None]
    await until(lambda: all(page.done() for page in ahead))
    assert any(page.exception() for page in ahead)
    for node in cluster.nodes.values():
        node.always = None
    assert [first, *await keys_of(scan)] == sorted(filled)


async def test_two_consistent_scans_at_once_have_views_of_their_own(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries
) -> None:
    first, second = kv.scan(consistent=True), kv.scan(consistent=True)
    await anext(first)
    await kv.put("0/000", "changed")
    assert await anext(second) == (b"0/000", b"changed")
    assert views(cluster) == 2 * len(cluster.partitions)
    await first.aclose()
    assert len(await keys_of(second)) == len(filled) - 1


# --- pinned


async def test_a_pinned_scan_resumes_in_another_client_at_the_same_revisions(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries
) -> None:
    async with contextlib.aclosing(kv.scan(consistent=True)) as scan:
        found = [await anext(scan) for _ in range(100)]
        cursor, revisions = scan.pin(), scan.revisions
    assert views(cluster) == len(cluster.partitions), "the views stay open"
    await overwrite(kv, filled)
    async with AsyncClient(cluster.endpoints, random=Random(2)) as other:
        rest = other.scan(cursor=cursor)
        found += [entry async for entry in rest]
        assert rest.revisions == revisions
    assert found == sorted(filled.items())
    assert views(cluster) == 0, "the resumed scan closes the views"


async def test_only_a_consistent_scan_in_progress_can_be_pinned(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries
) -> None:
    plain, early, over = kv.scan_keys(), kv.scan(consistent=True), kv.scan_keys(consistent=True)
    await anext(plain)
    await keys_of(over)
    for scan in (plain, early, over):
        with pytest.raises(InvalidArgument, match="only a consistent scan can be pinned"):
            scan.pin()
    assert views(cluster) == 0


async def test_unpin_closes_the_views_of_a_pinned_scan(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries
) -> None:
    async with contextlib.aclosing(kv.scan_keys(consistent=True)) as scan:
        await anext(scan)
        cursor = scan.pin()
    await kv.unpin(cursor)
    assert views(cluster) == 0
    with pytest.raises(ScanExpired):
        await keys_of(kv.scan_keys(cursor=cursor))
    with pytest.raises(InvalidArgument, match="does not belong to a pinned consistent scan"):
        await kv.unpin(kv.scan_keys().cursor)
    with pytest.raises(InvalidArgument, match="consistent is given together"):
        kv.scan(cursor=cursor, consistency="session")


# --- counting


@pytest.mark.parametrize(
    ("bounds", "wanted"),
    [
        ({}, lambda key: True),
        ({"prefix": b"1/"}, lambda key: key.startswith(b"1/")),
        ({"start": "1/", "end": "1/150"}, lambda key: b"1/" <= key < b"1/150"),
        ({"start": "2", "end": "1"}, lambda key: False),
        ({"prefix": "none"}, lambda key: False),
    ],
)
async def test_count_returns_the_number_of_keys_in_the_range(
    kv: AsyncClient, filled: Entries, bounds: dict[str, Any], wanted: Callable[[bytes], bool]
) -> None:
    assert await kv.count(**bounds) == sum(map(wanted, filled))


async def test_count_reports_its_progress_after_each_page(kv: AsyncClient, filled: Entries) -> None:
    reported: list[int] = []
    assert await kv.count(progress=reported.append) == len(filled)
    assert len(reported) > 1
    assert reported == sorted(reported)
    assert reported[-1] == len(filled)


async def test_count_requests_only_counting_pages(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries
) -> None:
    assert await kv.count() == 300
    asked = [scan for partition in cluster.partitions for scan in partition.scans]
    assert len(asked) > 300 / 7
    assert all(scan.count and scan.limit == sweeps.COUNTED_KEYS_MAX for scan in asked)


async def test_count_fails_when_one_partition_does(kv: AsyncClient, cluster: FakeCluster) -> None:
    cluster.nodes[2].always = fake.every_section(kv_pb2.SECTION_STATUS_UNAVAILABLE, "no majority")
    with pytest.raises(Unavailable, match="no majority"):
        await kv.count(timeout_s=0.5)


# --- deleting a range


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sweeps, "DELETED_KEYS_MAX", 30)


async def test_a_range_is_deleted_in_pages_and_nothing_else_is(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries, small_pages: None
) -> None:
    reported: list[int] = []
    assert await kv.delete_range(prefix="1/", progress=reported.append) == 100
    assert reported == [30, 60, 90, 100]
    assert cluster.data == {key: v for key, v in filled.items() if not key.startswith(b"1/")}
    assert await kv.delete_range(prefix="1/", progress=reported.append) == 0
    assert await kv.delete_range(start="2/", end="2/150") == 50
    assert await kv.delete_range(start=b"") == 150
    assert cluster.data == {}


async def test_delete_range_requires_a_range(kv: AsyncClient, cluster: FakeCluster) -> None:
    with pytest.raises(InvalidArgument, match="to delete all keys, pass start=b''"):
        await kv.delete_range()


async def test_delete_range_retries_and_counts_deletes_whose_response_was_lost(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries
) -> None:
    cluster.nodes[1].on_write = fake.apply_then_abort
    assert await kv.delete_range(prefix="1/") == 100
    assert not cluster.nodes[1].has_fault, "the fault was triggered"
    assert not [key for key in cluster.data if key.startswith(b"1/")]


async def test_delete_range_raises_outcome_unknown_if_a_delete_stays_in_doubt(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries
) -> None:
    cluster.nodes[1].always = fake.writes_only(fake.abort(grpc.StatusCode.INTERNAL))
    with pytest.raises(OutcomeUnknown):
        await kv.delete_range(prefix="1/", timeout_s=1.0)


async def test_delete_range_reports_the_progress_made_before_a_failure(
    kv: AsyncClient, cluster: FakeCluster, filled: Entries, small_pages: None
) -> None:
    reported: list[int] = []

    def note(deleted: int) -> None:
        reported.append(deleted)
        refusal = fake.every_section(kv_pb2.SECTION_STATUS_UNAVAILABLE, "no majority")
        cluster.nodes[2].always = fake.writes_only(refusal)

    with pytest.raises(Unavailable, match="no majority"):
        await kv.delete_range(prefix="1/", timeout_s=0.5, progress=note)
    assert reported == [30]
    gone = set(filled) - set(cluster.data)
    assert set(sorted(key for key in filled if key.startswith(b"1/"))[:30]) <= gone


# --- all together


@settings(max_examples=25, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    start=st.integers(0, 310),
    length=st.integers(0, 310),
    reverse=st.booleans(),
    consistent=st.booleans(),
    steps=st.lists(st.integers(1, 60), min_size=1, max_size=5),
)
def test_any_scan_resumed_in_any_steps_returns_the_sorted_range(
    start: int, length: int, reverse: bool, consistent: bool, steps: list[int]
) -> None:
    async def run() -> None:
        async with fake.running() as cluster, AsyncClient(cluster.endpoints) as kv:
            cluster.page_keys_max = 11
            keys = [b"%03d" % number for number in range(300)]
            await asyncio.gather(*(kv.put(key, "") for key in keys))
            low, high = b"%03d" % start, b"%03d" % min(999, start + length)
            scan = kv.scan_keys(start=low, end=high, reverse=reverse, limit=steps[0])
            found = await keys_of(scan)
            for step in [*steps[1:], 1000]:
                scan = kv.scan_keys(cursor=scan.cursor, limit=step, consistent=consistent)
                found += await keys_of(scan)
            assert found == sorted((k for k in keys if low <= k < high), reverse=reverse)

    asyncio.run(run())


async def test_a_limit_may_be_of_any_size(kv: AsyncClient, filled: Entries) -> None:
    assert await keys_of(kv.scan_keys(limit=2**63)) == sorted(filled)
