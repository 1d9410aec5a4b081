"""Listings, counts and small reads of many keys, which a lone thread makes over its own sockets."""

import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from itertools import islice
from random import Random

import pytest

from kvstore import (
    Client,
    ClientClosed,
    Codec,
    InvalidArgument,
    KVStoreError,
    ScanExpired,
    Unavailable,
)
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import decode_records
from kvstore.client.sync import blocking_reads, direct
from kvstore.client.sync.blocking_calls import WARM_UP_CALLS
from kvstore.codec.byteslist import encode_optional_list
from kvstore.codec.tokens import decode_cursor, encode_cursor
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.http2.blocking import BlockingConnection
from tests.client.fake_cluster import every_section, hang
from tests.client.sync.test_forks import run
from tests.support.waiting import block_until

ROWS = {b"row/%d" % number: b"%d" % number for number in range(10)}
READS = {
    "scan": lambda kv, **options: dict(kv.scan(prefix="row/", **options)) == ROWS,
    "count": lambda kv, **options: kv.count(prefix="row/", **options) == len(ROWS),
    "get_many": lambda kv, **options: kv.get_many(ROWS, **options) == ROWS,
}
each_read = pytest.mark.parametrize("is_right", READS.values(), ids=READS)


@pytest.fixture
def connect(background, patient):
    """Returns a client whose next read is a blocking one."""

    def connect():
        kv = clients.enter_context(Client(background.cluster.endpoints, timeout_s=120))
        for _ in range(1 + WARM_UP_CALLS):
            kv.get_many(ROWS)
        return kv

    with ExitStack() as clients:
        clients.enter_context(Client(background.cluster.endpoints, timeout_s=120)).put_many(ROWS)
        yield connect


@pytest.fixture
def kv(connect):
    return connect()


@pytest.fixture
def sent(monkeypatch):
    """The requests that have been sent over blocking connections."""
    requests, send = [], BlockingConnection.send

    def record(connection, headers, request, timeout_s):
        requests.append(request)
        send(connection, headers, request, timeout_s)

    monkeypatch.setattr(BlockingConnection, "send", record)
    return requests


def at_all_nodes(background, fault):
    for node in background.cluster.nodes.values():
        node.always = fault


async def overloaded(node, request, _context):
    response = node.honest(request)
    response.delay_ms, response.is_overloaded, response.is_crowded = 900, True, True
    return response  # and never issue a ticket


def release_nodes(background):
    for node in background.cluster.nodes.values():
        background.on_loop(node.release.set)


def random_key(random):
    return random.choice(["a/", "a/b/", "a/c/", "b/", "{t}/"]) + str(random.randrange(12))


def random_call(random, cursors):
    """Returns the name and the arguments of a read, which may be invalid."""
    name = random.choice(["scan", "scan_keys", "scan_records", "count", "get_many"])
    if name == "get_many":
        keys = [random_key(random) for _ in range(random.choice([0, 1, 5, 20, 200]))]
        return random.choice([name, "get_many_records"]), {
            "keys": keys + random.choice([[], [], [], [], ["k" * 5000], [None]])
        }
    arguments = random.choice(
        [{"prefix": each} for each in ("a/", "a/b/", "b/", "c/", "{t}/", "", 7)]
        + [{"start": random_key(random), "end": random_key(random)}]
    )
    if name != "count":
        if cursors and random.random() < 0.2:
            arguments = {"cursor": random.choice(cursors)}
        arguments |= {"limit": random.choice([None, 0, 1, 3, 50]), "reverse": random.random() < 0.3}
        arguments |= {"separator": "/"} if name == "scan_keys" and random.random() < 0.4 else {}
    return name, arguments


def outcome_of(kv, name, arguments, wants_receipts):
    receipts, cursor = [] if wants_receipts else None, None
    try:
        result = getattr(kv, name)(**arguments, receipts=receipts)
        if name.startswith("scan"):
            result, cursor = list(result), result.cursor
    except KVStoreError as problem:
        result = type(problem), str(problem)
    return repr(result), sorted(map(repr, receipts or ())), kv.token(), cursor


@pytest.mark.parametrize("seed", range(2))
def test_both_paths_give_the_same_results_errors_receipts_and_tokens(
    background, connect, sent, seed, monkeypatch
):
    monkeypatch.setattr("kvstore.client.sync.background.SCAN_STEP", 16)
    monkeypatch.setattr("kvstore.client.scan.scan.is_lock_record", lambda _, value: value == b"0")
    background.cluster.merged_keys_max = 30
    random, cursors = Random(seed), []
    writer, blocking, on_loop = connect(), connect(), connect()
    on_loop._reads._try_claim_sockets = lambda _now_s: False
    views = []
    for each in (blocking, on_loop):
        each._client._core.dispatcher.routing.merged_scans._turn = 0
        views.append([each, each.prefixed("a/"), each.with_codec(Codec.JSON)])
    blocked = 0
    for _ in range(150):
        if random.random() < 0.3:
            writer.put(random_key(random), random.choice([*"001234567", "no JSON"]))
        view, call = random.randrange(3), (*random_call(random, cursors), random.random() < 0.5)
        sent.clear()
        expected = outcome_of(views[1][view], *call)
        assert not sent
        assert outcome_of(views[0][view], *call) == expected, (view, call)
        blocked += bool(sent)
        cursors += filter(None, expected[-1:])
    assert blocked > 30


@each_read
def test_a_small_read_does_not_need_the_event_loop(kv, is_right):
    is_released = threading.Event()
    kv._background.call_soon(is_released.wait)
    try:
        assert is_right(kv, timeout_s=20)
    finally:
        is_released.set()


@each_read
def test_a_read_advances_the_session(connect, is_right, sent):
    reader, writer = connect(), connect()
    writer.put_many(ROWS)
    assert is_right(reader)
    assert sent
    assert [*map(reader.index_of, ROWS)] == [*map(writer.index_of, ROWS)]


@pytest.mark.parametrize("locks", [b"01", b"89"])
@pytest.mark.parametrize(("step", "is_in_thread"), [(2, True), (100, True), (100, False)])
def test_a_listing_continues_after_its_last_entry_and_knows_whether_more_follow(
    kv, sent, monkeypatch, locks, step, is_in_thread
):
    monkeypatch.setattr("kvstore.client.sync.background.SCAN_STEP", step)
    monkeypatch.setattr("kvstore.client.scan.scan.is_lock_record", lambda _, value: value in locks)
    rows = [(key, int(value)) for key, value in ROWS.items() if value not in locks]
    if not is_in_thread:
        kv._reads._try_claim_sockets = lambda _now_s: False
    sent.clear()
    kv = kv.with_codec(Codec.JSON)  # which skips locks
    for limit in (None, 0, 1, 4, 8, 10, 11):
        for taken in (1, 3, 99):
            scan = kv.scan(prefix="row/", limit=limit)
            first = list(islice(scan, taken))
            assert first == rows[:limit][:taken]
            cursor = scan.next_cursor()
            rest = [] if cursor is None else list(kv.scan(prefix="row/", cursor=cursor))
            assert (first + rest, cursor is None) == (rows, not rest), (limit, taken)
            assert first + list(scan) == rows[:limit]
    assert bool(sent) == is_in_thread


def test_a_cursor_of_another_cluster_is_refused(kv):
    scan = kv.scan(prefix="row/", limit=1)
    list(scan)
    foreign = encode_cursor(replace(decode_cursor(scan.cursor), cluster_id="another"))
    with pytest.raises(InvalidArgument, match="cluster another"):
        list(kv.scan(prefix="row/", cursor=foreign))


def test_a_pinned_cursor_does_not_continue_in_the_present_keys(kv, sent):
    scan = kv.scan(prefix="row/", limit=1)
    list(scan)
    sent.clear()
    revisions = dict.fromkeys(range(4), 1)
    pinned = encode_cursor(replace(decode_cursor(scan.cursor), view=7, revisions=revisions))
    with suppress(ScanExpired):  # if the nodes keep track of views
        list(kv.scan(prefix="row/", cursor=pinned))
    assert not sent


def test_a_scan_reads_nothing_until_it_is_iterated(kv, sent):
    scan, unused = kv.scan_keys(prefix="late/"), kv.scan()
    unused.close()
    assert (list(unused), sent) == ([], [])
    kv.put("late/1", "")
    assert list(scan) == [b"late/1"]


def test_a_refused_listing_goes_straight_to_the_leaders(background, kv, sent):
    background.cluster.merged_keys_max = 5
    assert READS["scan"](kv)
    merged = [
        n.sections(kv_pb2.SECTION_KIND_SCAN_MERGED) for n in background.cluster.nodes.values()
    ]
    assert len(sent) == sum(merged) == 1


def test_only_the_event_loop_calls_progress(kv):
    threads = []
    kv.count(prefix="row/", progress=lambda _counted: threads.append(threading.get_ident()))
    assert threads == [kv._background._thread.ident]


@each_read
def test_a_read_is_repeated_on_the_event_loop_after_a_refusal(background, kv, is_right, sent):
    for node in background.cluster.nodes.values():
        node.faults.append(every_section(kv_pb2.SECTION_STATUS_UNAVAILABLE))
    assert is_right(kv)
    assert sent


def test_a_refused_partition_beside_served_ones_does_not_count_as_empty(background, connect, sent):
    async def refuse_first(node, request, _context):
        response = node.honest(request)
        response.statuses[0] = kv_pb2.SECTION_STATUS_UNAVAILABLE
        response.results[0] = encode_optional_list(len(ROWS) * [None])
        return response

    leader = background.cluster.lead_all(1)
    kv = connect()
    sent.clear()
    leader.faults.append(refuse_first)
    assert READS["get_many"](kv)
    assert len(sent) == 1


def test_the_keys_that_do_not_fit_into_a_response_are_read_again(background, kv, sent):
    async def first_record_only(node, request, _context):
        response = node.honest(request)
        for at, result in enumerate(response.results):
            response.results[at] = encode_optional_list(decode_records(result)[:1])
        return response

    at_all_nodes(background, first_record_only)
    assert kv.get_many([*ROWS, b"absent"]) == ROWS
    assert sent


@pytest.mark.parametrize("damage", ["a section is missing", "a result has more bytes"])
def test_a_malformed_response_is_left_to_the_event_loop(background, kv, sent, damage):
    async def malformed(node, request, _context):
        response = node.honest(request)
        if damage == "a section is missing":
            del response.results[-1]
        else:
            records = len(decode_records(response.results[0])) * [None]
            response.results[0] = encode_optional_list(records) + b"?"
        return response

    for node in background.cluster.nodes.values():
        node.faults.append(malformed)
    assert READS["get_many"](kv)
    assert sent


def test_a_request_that_is_too_large_for_the_thread_is_left_to_the_event_loop(kv, sent):
    absent = [b"{one partition}%4000d" % number for number in range(50)]
    assert kv.get_many([*ROWS, *absent]) == ROWS
    assert not sent


@each_read
def test_a_hung_leader_holds_up_the_calling_thread_only_once(
    background, connect, is_right, sent, monkeypatch
):
    hung = background.cluster.lead_all(1)
    kv = connect()
    monkeypatch.setattr(direct, "TIMEOUT_S", 0.05)
    monkeypatch.setattr(direct, "COOLDOWN_S", 0.0)
    monkeypatch.setattr(blocking_reads, "PAUSE_S", 3600.0)
    hung.always = hang
    background.cluster.lead_all(2)
    assert is_right(kv)
    assert is_right(kv)
    assert len(sent) == 1


@each_read
def test_the_attempt_in_the_thread_counts_against_the_timeout(kv, is_right, monkeypatch):
    def fail_slowly(*_arguments):
        time.sleep(0.55)
        raise direct.InDoubt

    def enqueue(self, queue, key, size, deadline_s, receipts=None):
        left_s.append(deadline_s - self.loop.time())
        return usual(self, queue, key, size, deadline_s, receipts)

    left_s, usual = [], Dispatcher._enqueue
    monkeypatch.setattr(direct.DirectSockets, "ask_leaders", fail_slowly)
    monkeypatch.setattr(Dispatcher, "_enqueue", enqueue)
    assert is_right(kv)
    assert max(left_s) <= 120 - 0.5


def test_large_values_are_left_to_the_event_loop(kv, sent, monkeypatch):
    monkeypatch.setattr(blocking_reads, "PAUSE_S", 3600.0)
    large = {b"large": bytes(600_000)}
    kv.put_many(large)
    assert kv.get_many(large) == kv.get_many(large) == large
    assert len(sent) == 1


@pytest.mark.parametrize("name", ["scan", "count"])
def test_an_overload_holds_listings_back(background, kv, sent, name, monkeypatch):
    monkeypatch.setattr(blocking_reads, "DELAY_PAUSE_S", 0.0)
    monkeypatch.setattr("kvstore.client.transport.node_health.REPORT_S_MAX", 3600.0)
    at_all_nodes(background, overloaded)
    assert READS[name](kv)
    block_until(kv._client._is_overloaded)
    with pytest.raises(Unavailable, match="overloaded"):
        READS[name](kv, timeout_s=1.0)
    assert len(sent) == 1


@pytest.mark.parametrize("name", ["scan", "count"])
def test_a_listing_that_began_before_an_overload_needs_no_ticket(background, kv, name, monkeypatch):
    def hear_of_an_overload(*_arguments):
        at_all_nodes(background, overloaded)
        with ThreadPoolExecutor() as pool:
            pool.submit(kv.get_many, ROWS).result()
        block_until(kv._client._is_overloaded)
        raise direct.InDoubt

    monkeypatch.setattr("kvstore.client.transport.node_health.REPORT_S_MAX", 3600.0)
    monkeypatch.setattr(direct.DirectSockets, "ask_leaders", hear_of_an_overload)
    assert READS[name](kv, timeout_s=20)
    assert kv._client._is_overloaded()


@each_read
def test_a_second_thread_does_not_wait_for_the_first(background, kv, is_right, sent):
    async def hang_once(node, request, context):
        at_all_nodes(background, None)
        has_arrived.set()
        return await hang(node, request, context)

    has_arrived = threading.Event()
    at_all_nodes(background, hang_once)
    with ThreadPoolExecutor() as pool:
        first = pool.submit(READS["scan"], kv)
        assert has_arrived.wait(60)
        assert is_right(kv)
        assert (first.done(), len(sent)) == (False, 1)
        release_nodes(background)
        assert first.result()


def test_another_thread_can_close_a_scan_that_waits(background, kv, sent):
    at_all_nodes(background, hang)
    scan = kv.scan()
    with ThreadPoolExecutor() as pool:
        entries = pool.submit(list, scan)
        block_until(lambda: sent)
        scan.close()
        release_nodes(background)
        assert entries.result() == []


@each_read
def test_closing_the_client_ends_a_read_that_waits(background, kv, is_right):
    at_all_nodes(background, hang)
    calls = background.cluster.calls
    with ThreadPoolExecutor() as pool:
        read = pool.submit(is_right, kv)
        block_until(lambda: background.cluster.calls > calls)
        kv.close()
        assert isinstance(read.exception(), ClientClosed)


@pytest.fixture
def on_signal(monkeypatch):
    """Runs a signal handler once, between the next blocking request and its response."""
    read, before = BlockingConnection.read_response, signal.getsignal(signal.SIGUSR1)

    def read_after_signal(*arguments):
        monkeypatch.setattr(BlockingConnection, "read_response", read)
        signal.raise_signal(signal.SIGUSR1)
        return read(*arguments)

    monkeypatch.setattr(BlockingConnection, "read_response", read_after_signal)
    yield partial(signal.signal, signal.SIGUSR1)
    signal.signal(signal.SIGUSR1, before)


@each_read
def test_a_signal_handler_can_read_during_a_read(kv, is_right, on_signal):
    found = []
    on_signal(lambda *_: found.append((list(kv.scan_keys(prefix="row/3")), kv.get_many(["row/4"]))))
    assert is_right(kv)
    assert found == [([b"row/3"], {b"row/4": b"4"})]


def test_after_ctrl_c_no_read_gets_the_response_of_the_interrupted_scan(kv, on_signal):
    on_signal(signal.default_int_handler)
    scan = kv.scan(prefix="other/")
    with pytest.raises(KeyboardInterrupt):
        next(scan)
    with pytest.raises(ScanExpired):
        next(scan)
    assert all(is_right(kv) for is_right in 4 * list(READS.values()))


def test_parent_and_child_of_a_fork_read_at_the_same_time(background):
    run(
        background,
        """
        def read(name):
            kv.put(name, name)
            for _ in range(20):
                assert list(kv.scan_keys(prefix=name)) == [name] == list(kv.get_many([name]))

        read(b"first")
        unread = kv.scan()
        if (child := os.fork()) == 0:
            try:
                next(unread)
            except RuntimeError:
                read(b"child")
                sys.exit(0)
            sys.exit("the child has read its parent's scan")
        read(b"second")
        assert os.waitpid(child, 0)[1] == 0
        """,
    )
