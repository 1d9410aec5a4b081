"""Ctrl-C may interrupt a Client at any step of any call. The client keeps working."""

import asyncio
import gc
import itertools
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import Any

import pytest

from kvstore import (
    AsyncClient,
    Client,
    Codec,
    ConditionFailed,
    ScanExpired,
    SyncLock,
    TransactionConflict,
)
from kvstore.client.sync import background as background_module
from kvstore.client.sync import handover
from kvstore.client.sync.blocking_calls import WARM_UP_CALLS
from tests.client import fake_cluster as fake
from tests.client.background import BackgroundCluster
from tests.client.fake_cluster import FakeCluster
from tests.support.usage import another_client
from tests.support.waiting import until

pytestmark = [
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited"),
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]

KEYS = [b"scan/%d" % number for number in range(5)]
SCANS: list[Any] = []


def interrupted_at(
    step: int, call: Callable[[], object], kind: type[BaseException] = KeyboardInterrupt
) -> bool:
    """Interrupts `call` at the `step`-th point where Python runs signal handlers: when a function
    begins, and when a built-in one returns. Returns False if the call has fewer steps."""
    steps = itertools.count()
    has_fired = False

    def profile(_frame: object, event: str, argument: object) -> None:
        nonlocal has_fired
        if event in ("call", "c_return") and argument is not sys.setprofile and next(steps) == step:
            has_fired = True
            raise kind

    with suppress(kind):
        sys.setprofile(profile)
        try:
            call()
        finally:
            sys.setprofile(None)
    return has_fired


def after_each_interruption(call: Callable[[], object]) -> Iterator[int]:
    steps = itertools.takewhile(lambda step: interrupted_at(step, call), itertools.count())
    yield next(steps)
    yield from steps


def call_with_timeout(call: Callable[[], Any]) -> Any:
    """Returns the result of `call`, or fails after 20 s, so that a lost wake-up cannot hang."""
    results: list[Any] = []
    thread = threading.Thread(target=lambda: results.append(call()), daemon=True)
    thread.start()
    thread.join(20)
    (result,) = results
    return result


@pytest.fixture
def kv(background: BackgroundCluster) -> Iterator[Client]:
    with Client(background.cluster.endpoints, timeout_s=15) as kv:
        for _ in range(WARM_UP_CALLS):
            kv.put_many(dict.fromkeys(KEYS, "1"))
            kv.put("{t}a", "0")
        yield kv


def kept(scan: Any) -> Any:
    """Keeps `scan` alive, because Python would ignore an exception in its finalizers."""
    SCANS.append(scan)
    return scan


def can_claim_sockets(kv: Client) -> bool:
    """Whether this thread could use the client's own sockets."""
    assert kv._calls is not None
    is_free = kv._calls._sockets.lock.acquire(blocking=False)
    kv._calls._sockets.release_if_held()
    return is_free


@pytest.mark.parametrize(
    "call",
    [
        lambda kv: kv.get("{t}a"),
        lambda kv: kv.put("{t}c", "1"),
        lambda kv: kv.get("{t}a", consistency="session"),
        lambda kv: kv.get_many(KEYS[:2]),
        lambda kv: list(kept(kv.scan(prefix="scan/1"))),
        lambda kv: kv.run(lambda txn: txn.increment("{t}n")),
    ],
    ids=["get", "put", "session get", "get_many", "scan", "run"],
)
def test_the_next_call_succeeds_after_an_interrupt_at_any_step(
    kv: Client, call: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(handover, "RECHECK_S", 60.0)
    for _ in after_each_interruption(partial(call, kv)):
        assert len(call_with_timeout(partial(kv.get_many, KEYS))) == len(KEYS)
        assert call_with_timeout(partial(can_claim_sockets, kv))


@pytest.mark.parametrize("kind", [TimeoutError, ValueError, RuntimeError])
@pytest.mark.parametrize(
    "call",
    [
        lambda kv: kv.get("{t}a"),
        lambda kv: kv.put("{t}c", 1),
        lambda kv: kv.get_many(KEYS[:1]),
        lambda kv: list(kept(kv.scan(prefix="scan/1"))),
        lambda kv: kv.run(lambda txn: txn.put("{t}n", txn.get("{t}a"))),
    ],
    ids=["get", "put", "get_many", "scan", "run"],
)
def test_an_exception_of_a_signal_handler_is_never_taken_for_an_error_of_the_client(
    kv: Client, call: Any, kind: type[Exception]
) -> None:
    json = kv.with_codec(Codec.JSON)

    def call_to_the_end() -> None:
        nonlocal has_returned
        call(json)
        has_returned = True

    gc.disable()  # Python ignores exceptions in the finalizers of other tests' garbage
    try:
        for step in itertools.count():
            call(json)  # reconnects
            has_returned = False
            if not interrupted_at(step, call_to_the_end, kind):
                break
            assert not has_returned, f"the exception at step {step} was ignored"
    finally:
        gc.enable()
    assert step > 20


def test_a_time_limit_ends_a_transaction_whose_reads_are_outdated(kv: Client) -> None:
    def time_limit(_number: int, _frame: object) -> None:
        raise TimeoutError

    def work(txn: Any) -> None:
        attempts.append(txn.get("{t}a"))
        txn.get("scan/1")
        if len(attempts) == 1:
            another_client(kv).put("{t}a", "changed")
            signal.raise_signal(signal.SIGUSR1)

    attempts: list[bytes] = []
    before = signal.signal(signal.SIGUSR1, time_limit)
    try:
        with pytest.raises(TimeoutError):
            kv.run(work)
    finally:
        signal.signal(signal.SIGUSR1, before)


def test_the_next_call_succeeds_after_the_first_call_is_interrupted(
    background: BackgroundCluster,
) -> None:
    for step in range(0, 400, 7):
        with Client(background.cluster.endpoints) as kv:
            interrupted_at(step, partial(kv.get, "key"))
            assert call_with_timeout(partial(kv.get, "key")) is None


def test_the_next_call_succeeds_after_a_second_interrupt_loses_the_wake_up(kv: Client) -> None:
    assert kv._background.handover is not None
    kv._background.handover._is_loop_notified = True
    assert len(call_with_timeout(lambda: kv.get_many(KEYS))) == len(KEYS)


def test_a_thread_gets_its_result_if_the_one_that_should_wake_it_is_interrupted(
    kv: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def drops_it(self: handover.CallHandover) -> bool:
        self._done.clear()
        return False

    monkeypatch.setattr(handover.CallHandover, "_wake_next", drops_it)
    with ThreadPoolExecutor(8) as threads:
        calls = [threads.submit(kv.get_many, KEYS) for _ in range(8)]
        assert all(len(each.result(20)) == len(KEYS) for each in calls)


def test_an_interrupted_scan_never_looks_complete(
    kv: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(background_module, "SCAN_STEP", 3)
    for step in itertools.count():
        scan, keys = kv.scan_keys(prefix="scan/"), []
        if not interrupted_at(step, partial(keys.extend, scan)):
            break
        try:
            keys += scan
        except ScanExpired:
            keys += kv.scan_keys(cursor=scan.cursor)
        assert keys == KEYS
    assert step > 20


async def test_a_cancelled_async_scan_never_looks_complete(cluster: FakeCluster) -> None:
    node = cluster.lead_all(1)
    async with AsyncClient(cluster.endpoints) as kv:
        await kv.put("key", "1")
        node.always = fake.hang
        scan = kv.scan_keys()
        step = asyncio.ensure_future(anext(scan))
        await until(lambda: len(node.calls) > 1)
        step.cancel()
        await asyncio.wait([step])
        with pytest.raises(ScanExpired, match="interrupted"):
            await anext(scan)


def test_an_interrupted_acquire_leaves_the_lock_free(kv: Client) -> None:
    acquired: list[SyncLock] = []

    def acquire() -> None:
        lock = kv.lock("lock")
        lock.acquire()
        acquired.append(lock)

    for _ in after_each_interruption(acquire):
        while acquired:  # Python ignores an interrupt in a finalizer
            acquired.pop().release()
        with kv.lock("lock"):
            pass


def test_an_interrupted_wait_for_changes_loses_none(kv: Client) -> None:
    with kv.watch("watched") as changes:
        for step in after_each_interruption(partial(changes.take, wait_s=0.001)):
            kv.put("watched", str(step))
            assert call_with_timeout(lambda: next(changes).value) == b"%d" % step


@pytest.mark.parametrize(
    "call", [lambda w: w.take(2), lambda w: w.__next__()], ids=["take", "next"]
)
def test_an_interrupted_handover_of_changes_loses_none(kv: Client, call: Any) -> None:
    with kv.watch("watched") as changes:
        revisions = [kv.put("watched", str(number)) for number in range(4)]
        run: Any = changes._source._run
        kv._background.run(until(lambda: len(run.inbox) >= len(revisions)))
        given: list[Any] = []
        cursor = changes.cursor

        def take() -> None:
            given[:] = [call(changes)]

        for _ in after_each_interruption(take):
            assert changes.cursor == cursor
        taken = given[0] if isinstance(given[0], list) else given
        while len(taken) < len(revisions):
            taken.append(call_with_timeout(partial(next, changes)))
        assert [each.revision for each in taken] == revisions


@pytest.mark.parametrize("kind", [ConditionFailed, TransactionConflict])
def test_a_kvstore_error_of_a_signal_handler_repeats_no_update(kv, monkeypatch, kind):
    def handler(_number, _frame):
        raise kind("of another call")

    def interrupt(_result):
        monkeypatch.undo()
        signal.raise_signal(signal.SIGUSR1)

    kv.put("counter", "0")
    monkeypatch.setattr("kvstore.client.txn.state.decode_branch_result", interrupt)
    before = signal.signal(signal.SIGUSR1, handler)
    try:
        with pytest.raises(kind, match="of another call"):
            kv.update("counter", lambda old: old + b"+")
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert kv.get("counter") == b"0+"


def test_a_call_of_a_signal_handler_leaves_the_interrupted_call_its_sockets(kv):
    sockets = kv._calls._sockets
    sockets.usable_from_s = 0.0
    with sockets.lock:  # as while the interrupted call waits for its response
        sockets._drop_connections()
        kv.put("{t}c", "1")
        assert kv.get("{t}c") == b"1"
        assert not sockets._connections


@contextmanager
def acquired_and_released(lock: Any) -> Iterator[None]:
    lock.acquire()
    try:
        yield
    finally:
        lock.release()


@pytest.mark.parametrize("hold", [lambda lock: lock, acquired_and_released], ids=["with", "calls"])
@pytest.mark.parametrize(
    ("error", "waits"), [(None, True), (ValueError, True), (KeyboardInterrupt, False)]
)
def test_ctrl_c_does_not_wait_for_a_slow_release(
    kv: Client, monkeypatch: pytest.MonkeyPatch, hold: Any, error: Any, waits: bool
) -> None:
    monkeypatch.setattr("kvstore.client.lock.renewals._RELEASE_S_MAX", 0.0)
    lock, has_left, ends = kv.lock("nightly", ttl=3600), threading.Event(), []

    async def release_slowly(*_arguments: object, **_options: object) -> None:
        await asyncio.to_thread(has_left.wait, 0.1 if waits else 20)
        ends.append(has_left.is_set())

    monkeypatch.setattr(lock._lock, "_hand_over", release_slowly)
    monkeypatch.setattr(lock._lock._client._core, "timeout_s", 3600.0)  # it would end a wrong wait
    with pytest.raises(error) if error else nullcontext(), hold(lock):
        if error:
            raise error
    assert ends == [False] * waits
    has_left.set()


def test_an_interrupted_entry_into_a_campaign_leaves_nothing(
    kv: Client, background: BackgroundCluster
) -> None:
    for step in itertools.count():
        campaign = kv.campaign("leader", "me", ttl=600)
        if not interrupted_at(step, campaign.__enter__):
            break
        assert b"leader" not in background.cluster.data
    assert b"leader" in background.cluster.data
