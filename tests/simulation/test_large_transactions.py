"""Large transactions on three simulated nodes, with pieces of four keys."""

import asyncio
from itertools import islice

import pytest

from kvstore import (
    ConditionFailed,
    DeadlineExceeded,
    InvalidArgument,
    ReadOnly,
    TransactionConflict,
)
from kvstore.client.admin.read_only import set_read_only
from kvstore.client.txn import pacing
from kvstore.client.txn.large import large_commit, pieces
from kvstore.client.txn.large.large_commit import LargeCommit
from kvstore.codec.command import OperationKind, decode_command
from kvstore.codec.steps import INTENT_MS_MAX, LARGE_KEYS_MAX, transaction_in
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.operations.arguments import TIMEOUT_S_MAX
from kvstore.server.control.intent_resolver import IntentResolver
from kvstore.server.replica.reads.intent_reads import IntentReads
from kvstore.server.replica.reads.write_pauses import WritePauses
from tests.simulation.clusters import PARTITIONS
from tests.simulation.stage import a_stage, replica_of
from tests.simulation.test_mixed import WITHOUT_FAULTS, reports
from tests.support.usage import another_client

PIECE_KEYS = 4
PREPARE, COMMIT, RESOLVE = OperationKind.PREPARE, OperationKind.COMMIT, OperationKind.RESOLVE
TAGGED = [f"{{t}}/{number:02}" for number in range(40)]
SPREAD = [f"s/{number:02}" for number in range(40)]
either_layout = pytest.mark.parametrize("keys", [TAGGED, SPREAD], ids=["one tag", "spread"])


@pytest.fixture
def stage(monkeypatch):
    monkeypatch.setattr(pieces, "PIECE_KEYS", PIECE_KEYS)
    with a_stage() as stage:
        yield stage


def operations_in(request):
    """Returns the kind and argument of each write in `request`."""
    if not isinstance(request, pb.BatchRequest):
        return []
    sections = zip(request.kinds, request.bodies, strict=True)
    commands = [decode_command(body) for kind, body in sections if kind == pb.SECTION_KIND_WRITE]
    return [pair for each in commands for pair in zip(each.kinds, each.arguments, strict=True)]


def from_step(kind, skipped=0):
    """Holds back the requests with a step of `kind`, except for the first `skipped` of them."""
    seen = []

    def holds(_node, request):
        has_step = any(each == kind for each, _ in operations_in(request))
        seen.extend([request] * has_step)
        return has_step and len(seen) > skipped

    return holds


def put_all(keys, value):
    async def work(txn):
        for key in keys:
            txn.put(key, value)

    return work


async def once(kv, work, **options):
    async with kv.begin(**options) as txn:
        await work(txn)


def values(program, keys):
    return set(program.run(program.kv.get_many(keys)).values())


def intents(stage):
    leaders = [replica_of(stage.leader(each), each) for each in range(PARTITIONS)]
    return sum(len(each.state.intents) for each in leaders)


def with_old_values(stage, keys):
    program = stage.program()
    program.run(program.kv.put_many(dict.fromkeys(keys, "old")))
    return program


@either_layout
def test_reads_writes_and_ranges_commit_in_entries_of_one_piece(stage, keys):
    program, prefix = with_old_values(stage, keys), keys[0][:-2]

    async def work(txn):
        assert len(await txn.get_many([*keys, prefix + "absent"])) == await txn.count(prefix=prefix)
        txn.delete_range(start=keys[30], end=prefix + "~")
        await put_all(keys[:30], "1")(txn)
        for key in keys[:30]:
            txn.increment(key)
        txn.put(prefix + "!new", "2", ttl=60)

    program.run(once(program.kv, work))
    assert intents(stage) == 0
    assert values(program, [*keys, prefix + "!new"]) == {b"2"}
    assert program.run(program.kv.count(prefix=prefix)) == 31
    steps = [each for _, request in program.sent for each in operations_in(request)]
    prepared = [transaction_in(*each) for each in steps if each[0] == PREPARE]
    assert max(max(len(each.then.keys), len(each.comparisons)) for each in prepared) == PIECE_KEYS
    assert [list(transaction_in(*each).keys()) for each in steps if each[0] == COMMIT] == [[]]


@either_layout
def test_a_failed_condition_in_the_last_piece_leaves_nothing(stage, keys):
    program = with_old_values(stage, keys)

    async def work(txn):
        await put_all(keys, "new")(txn)
        txn.put(keys[-1], "newer", if_absent=True)

    with pytest.raises(ConditionFailed):
        program.run(program.kv.run(work))
    assert (intents(stage), values(program, keys)) == (0, {b"old"})


@either_layout
def test_the_keys_of_a_client_that_dies_before_the_commit_are_unlocked_in_time(stage, keys):
    other, dying = with_old_values(stage, keys), stage.program()
    attempt = dying.start_until(once(dying.kv, put_all(keys, "new")), from_step(COMMIT))
    dying.holds = lambda _node, _request: True
    assert values(other, keys) == {b"old"}
    stage.wait(INTENT_MS_MAX / 1000 + 0.5)
    assert intents(stage) == 0
    dying.release()
    with pytest.raises(TransactionConflict, match="aborted"):
        stage.result(attempt)
    assert values(other, keys) == {b"old"}


@either_layout
@pytest.mark.parametrize("reader", ["get", "scan", "snapshot", "nobody", "new leaders"])
def test_all_pieces_appear_if_the_client_dies_while_they_are_applied(stage, keys, reader):
    other, dying = with_old_values(stage, keys), stage.program()
    dying.start_until(dying.kv.run(put_all(keys, "new")), from_step(RESOLVE, skipped=1))

    async def scan(source):
        return {value async for _, value in source.scan(prefix=keys[0][:-2])}

    async def read_snapshot():
        async with other.kv.snapshot() as snapshot:
            return await scan(snapshot)

    if reader == "get":
        assert other.run(other.kv.get(keys[-1])) == b"new"
    elif reader in ("scan", "snapshot"):
        assert other.run(scan(other.kv) if reader == "scan" else read_snapshot()) == {b"new"}
    elif reader == "new leaders":
        for partition in range(PARTITIONS):
            stage.transfer(partition, stage.others(stage.leader(partition))[0])
    stage.until(lambda: not intents(stage))
    assert values(other, keys) == {b"new"}


def test_a_commit_between_the_check_and_the_pause_of_a_snapshot_is_seen_whole(stage, monkeypatch):
    async def finds_none(*_):
        return True

    monkeypatch.setattr(IntentResolver, "wait_for_pieces", finds_none)
    other, dying = with_old_values(stage, TAGGED), stage.program()
    dying.start_until(dying.kv.run(put_all(TAGGED, "new")), from_step(RESOLVE))

    async def read_snapshot():
        async with other.kv.snapshot() as snapshot:
            return set((await snapshot.get_many(TAGGED)).values())

    assert other.run(read_snapshot()) == {b"new"}


def test_a_transaction_may_outlast_the_default_timeout_but_not_its_own(stage, monkeypatch):
    prepare = LargeCommit._prepare_piece

    async def slowly(*arguments):
        await asyncio.sleep(1)
        return await prepare(*arguments)

    monkeypatch.setattr(LargeCommit, "_prepare_piece", slowly)
    monkeypatch.setattr(pacing, "allowance_s", lambda *_: 20.0)
    monkeypatch.setattr(large_commit, "allowance_s", lambda *_: 20.0)
    program = stage.program()
    program.run(program.kv.run(put_all(TAGGED, "slow")))
    with pytest.raises(DeadlineExceeded):
        program.run(once(program.kv, put_all(TAGGED, "late"), timeout_s=0.5))
    assert values(program, TAGGED) == {b"slow"}


def test_a_piece_waits_for_a_short_transaction(stage):
    short, large = stage.program(), stage.program()
    holding = short.start_until(once(short.kv, put_all(SPREAD[:4], "short")), from_step(COMMIT))
    waiting = large.start(once(large.kv, put_all(SPREAD, "large")))
    stage.wait(0.1)
    short.release()
    stage.until(holding.done)
    holding.exception()
    stage.result(waiting)
    assert values(large, SPREAD) == {b"large"}


def test_a_put_that_waits_for_a_piece_does_not_stop_the_range_check(stage):
    writer, large = with_old_values(stage, TAGGED), stage.program()

    async def clear(txn):
        txn.delete_range(prefix="{t}/")

    clearing = large.start_until(once(large.kv, clear), from_step(PREPARE, skipped=1))
    put = writer.start(writer.kv.put(TAGGED[0], "later"))
    stage.wait(0.1)
    large.release()
    stage.result(clearing)
    stage.result(put)
    assert values(writer, TAGGED) == {b"later"}


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_transaction_that_only_reads_is_confirmed_without_locks(stage, is_changed):
    program = with_old_values(stage, SPREAD)

    async def read(txn):
        await txn.get_many([*SPREAD, "absent"])
        assert await txn.count(prefix="s/") == len(SPREAD)
        if is_changed:
            await program.kv.put("s/phantom", "new")

    attempt = program.start(once(program.kv, read))
    stage.until(attempt.done)
    assert isinstance(attempt.exception(), TransactionConflict if is_changed else type(None))
    assert all(kind != PREPARE for _, sent in program.sent for kind, _ in operations_in(sent))


def test_more_readers_than_snapshots_can_serve_are_confirmed_by_commits(stage):
    program = with_old_values(stage, SPREAD)

    async def read(txn):
        return len(await txn.get_many([*SPREAD, "absent"]))

    readers = [program.start(program.kv.run(read)) for _ in range(100)]
    assert {stage.result(each) for each in readers} == {len(SPREAD)}


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_delete_of_an_empty_range_still_confirms_the_reads(stage, is_changed):
    program = with_old_values(stage, SPREAD)

    async def clear(txn):
        await txn.get_many(SPREAD)
        txn.delete_range(prefix="none/")
        if is_changed:
            await program.kv.put(SPREAD[0], "new")

    attempt = program.start(once(program.kv, clear))
    stage.until(attempt.done)
    assert isinstance(attempt.exception(), TransactionConflict if is_changed else type(None))


def test_a_client_with_the_longest_default_timeout_retries_after_a_conflict(stage, monkeypatch):
    monkeypatch.setattr(pacing, "allowance_s", lambda *_: 20.0)
    program = with_old_values(stage, SPREAD)
    program.kv._core.timeout_s = TIMEOUT_S_MAX

    async def work(txn):
        if await txn.get(SPREAD[0]) == b"old":
            await another_client(program.kv).put(SPREAD[0], "changed")
        await put_all(SPREAD, "new")(txn)

    program.run(program.kv.run(work))
    assert values(program, SPREAD) == {b"new"}


def test_a_scan_does_not_pause_writes_while_it_waits_for_pieces(stage, monkeypatch):
    keys = [f"{{u}}/{number}" for number in range(400)]
    large, other = stage.program(), stage.program()
    resume, pause, paused = IntentReads.resume, WritePauses.begin, []

    def resume_after_the_commit(*arguments):
        """Delays the first status check's result, so that the scan finds a write and pauses."""
        monkeypatch.setattr(IntentReads, "resume", resume)
        large.holds = from_step(RESOLVE)
        large.held.pop().set_result(None)
        other.start(other.kv.put("{u}other", "1"))
        asyncio.get_running_loop().call_later(0.1, resume, *arguments)

    monkeypatch.setattr(WritePauses, "begin", lambda *each: paused.append(pause(*each)))
    large.start_until(large.kv.run(put_all(keys, "new")), from_step(COMMIT))
    monkeypatch.setattr(IntentReads, "resume", resume_after_the_commit)
    scan = other.start(other.kv.count(prefix="{u}/"))
    stage.until(lambda: paused)
    put = other.start(other.kv.put("{u}other", "2"))
    stage.wait(0.1)
    assert (put.done(), scan.done()) == (True, False)
    assert stage.result(scan) == len(keys)


def test_a_read_only_prefix_in_one_piece_refuses_the_whole_transaction(stage):
    program = with_old_values(stage, TAGGED)
    program.run(set_read_only(program.kv, TAGGED[-1].encode(), owner=b"", reason="a restore"))
    with pytest.raises(ReadOnly):
        program.run(program.kv.run(put_all(TAGGED, "new")))
    assert (intents(stage), values(program, TAGGED)) == (0, {b"old"})


@pytest.mark.parametrize(
    ("keys", "size", "words"),
    [
        (range(LARGE_KEYS_MAX + 1), 0, "131073 writes; the limit is 131072"),
        (range(65), 1 << 20, "bytes of keys, values and conditions; the limit is 67108864"),
        ([7] * 1025, 0, "1025 writes of key b'7'; the limit is 1024"),
        ([7] * 4, 1 << 20, "bytes for key b'7'; the limit is"),
    ],
)
def test_beyond_a_limit_nothing_is_sent(stage, keys, size, words):
    program = stage.program()
    with pytest.raises(InvalidArgument, match=words):
        program.run(program.kv.run(put_all(map(str, keys), bytes(size))))
    assert not any(operations_in(request) for _, request in program.sent)


def test_the_mixed_workload_holds_with_pieces_of_one_key(monkeypatch):
    send, commits = LargeCommit._send_resolves, []

    def counted(commit, results, writes):
        commits.extend([commit] * bool(results))
        return send(commit, results, writes)

    monkeypatch.setattr(pieces, "PIECE_KEYS", 1)
    monkeypatch.setattr(LargeCommit, "_send_resolves", counted)
    for report in islice(reports(WITHOUT_FAULTS), 6):
        assert report.failure is None, f"seed {report.seed}"
    assert len(commits) > 10
