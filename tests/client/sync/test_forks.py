"""Programs that fork after using a client: what the parent and the child can still use."""

import subprocess
import sys
import textwrap

import pytest

from tests.client.background import BackgroundCluster

PROGRAM = """
import asyncio, ctypes, glob, multiprocessing, os, pathlib, socket, sys, threading, time
from random import Random
from kvstore import AsyncClient, Client, LockLost

def in_child(do):
    child = os.fork()
    if child == 0:
        do()
        sys.exit(0)
    assert os.waitpid(child, 0)[1] == 0

def wait_until_other_threads_sleep():
    # A bare fork would hang if one of them were waiting for the GIL, or for a core to take it.
    quiet = 0
    while quiet < 3:
        time.sleep(0.07)
        others = set(glob.glob("/proc/self/task/*")) - {f"/proc/self/task/{os.getpid()}"}
        states = [pathlib.Path(each, "stat").read_text().rpartition(")")[2] for each in others]
        quiet = quiet + 1 if all(each.startswith(" S") for each in states) else 0

kv = Client(sys.argv[1], timeout_s=20, random=Random(1))
kv.put("parent", "1")
"""


WARNINGS = ("-W", "default", "-W", "ignore:This process:DeprecationWarning")
"""Python warns of every fork in a process that has threads."""


def run(background: BackgroundCluster, program: str) -> None:
    """Runs PROGRAM followed by `program`, and checks that it exits with 0 and an empty stderr."""
    code = PROGRAM + textwrap.dedent(program)
    done = subprocess.run(
        [sys.executable, *WARNINGS, "-c", code, background.cluster.endpoints[0]],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.stderr, done.returncode) == ("", 0)


def test_a_client_keeps_working_in_parent_child_and_grandchild(
    background: BackgroundCluster,
) -> None:
    run(
        background,
        """
        def child():
            assert kv.get("parent") == b"1"
            kv.put("child", "2")
            in_child(lambda: kv.put("grandchild", kv.get("child")))
            assert kv.get("grandchild") == b"2"

        in_child(child)
        assert [key for key, _ in kv.scan()] == [b"child", b"grandchild", b"parent"]
        """,
    )


@pytest.mark.parametrize(
    "first", ["kv.get('parent')", "kv.close()", "Client(sys.argv[1]).get('a')"]
)
def test_a_client_notices_a_fork_that_python_was_not_told_of(
    background: BackgroundCluster, first: str
) -> None:
    run(
        background,
        f"""
        for _ in range(20): kv.increment("count")
        lock = kv.lock("lock")
        lock.acquire()
        wait_until_other_threads_sleep()
        child = ctypes.PyDLL(None).fork()  # as uWSGI does
        if child == 0:
            {first}
            try:
                lock.check()
            except LockLost:
                os._exit(0 if "close" in {first!r} or kv.increment("other") == 1 else 1)
            os._exit(2)
        assert os.waitpid(child, 0)[1] == 0
        assert kv.increment("count") == 21
        lock.check()
        """,
    )


def test_exit_handlers_can_use_a_client_whenever_they_were_registered(
    background: BackgroundCluster,
) -> None:
    program = """
import atexit, sys
atexit.register(lambda: print(lock.is_lost, kv.increment("count"), lock.release()))
from kvstore import Client
kv = Client(sys.argv[1], timeout_s=20)
lock = kv.lock("lock")
lock.acquire()
for _ in range(20): kv.increment("count")
"""
    command = [sys.executable, *WARNINGS, "-c", program, background.cluster.endpoints[0]]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.stdout, done.stderr) == ("False 21 None\n", "")
    assert set(background.cluster.data) == {b"count"}


def test_the_first_call_may_be_in_an_exit_handler(background: BackgroundCluster) -> None:
    program = """
import atexit, sys
from kvstore import Client
atexit.register(lambda: print(Client(sys.argv[1], timeout_s=20).increment("count")))
"""
    command = [sys.executable, *WARNINGS, "-c", program, background.cluster.endpoints[0]]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.stdout, done.stderr) == ("1\n", "")


def test_daemon_threads_end_quietly_at_exit(background: BackgroundCluster) -> None:
    program = """
import sys, threading
from kvstore import Client
from kvstore.client.sync.at_exit import closers
kv = Client(sys.argv[1], timeout_s=20)
ready = threading.Barrier(3)
def watch():
    with kv.watch(prefix="a") as changes:
        ready.wait()
        list(changes)
        kv.get("a")
def lead():
    for term in kv.campaign("leader", "me"):
        ready.wait()
        term.lost.wait()
threads = [threading.Thread(target=each, daemon=True) for each in (watch, lead)]
for thread in threads: thread.start()
ready.wait()
closers.add(lambda: (kv.close(), [thread.join() for thread in threads], print("joined")))
"""
    command = [sys.executable, *WARNINGS, "-c", program, background.cluster.endpoints[0]]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.stdout, done.stderr) == ("joined\n", "")


def test_daemon_threads_that_are_writing_end_quietly_at_exit(background):
    program = """
import itertools, sys, threading
from kvstore import Client
from kvstore.client.sync.at_exit import closers
kv = Client(sys.argv[1], timeout_s=20)
ready = threading.Barrier(9)
def write(keys):
    for count in itertools.count():
        kv.put_many(dict.fromkeys(keys, "1")) if len(keys) > 1 else kv.put(keys, "1")
        if count == 3:
            ready.wait()
threads = [threading.Thread(target=write, args=(keys,), daemon=True) for keys in ["a", "bc"] * 4]
for thread in threads: thread.start()
ready.wait()
kv.put("d", "1")
closers.add(lambda: (kv.close(), [thread.join() for thread in threads], print("joined")))
"""
    command = [sys.executable, *WARNINGS, "-c", program, background.cluster.endpoints[0]]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.stdout, done.stderr) == ("joined\n", "")


def test_a_child_has_a_near_cache_of_its_own(background: BackgroundCluster) -> None:
    run(
        background,
        """
        kv = Client(sys.argv[1], timeout_s=20, near_cache_bytes=1 << 20)

        def read():
            hits = kv.near_cache_status().hits
            while kv.near_cache_status().hits < hits + 3:
                assert kv.get("parent", consistency="session") == value

        def child():
            global value
            assert kv.near_cache_status().hits == 0
            read()
            kv.put("parent", "2")
            value = b"2"
            read()

        value = b"1"
        read()
        in_child(child)
        while kv.get("parent", consistency="session") != b"2": time.sleep(0.001)
        """,
    )


def test_forked_children_write_under_their_own_client_ids(
    background: BackgroundCluster,
) -> None:
    run(
        background,
        """
        def increment(key):
            return kv.increment(key)

        with multiprocessing.get_context("fork").Pool(3) as pool:
            assert sorted(pool.map(increment, ["count"] * 30, 1)) == list(range(1, 31))
        assert kv.increment("count") == 31
        """,
    )


def test_a_fork_while_threads_use_the_client_does_not_deadlock_the_child(
    background: BackgroundCluster,
) -> None:
    run(
        background,
        """
        over = threading.Event()

        def write():
            while not over.is_set():
                kv.increment("busy")

        threads = [threading.Thread(target=write) for _ in range(4)]
        for thread in threads: thread.start()
        for _ in range(10): in_child(lambda: kv.increment("count"))
        over.set()
        for thread in threads: thread.join()
        assert kv.get("count") == b"10"
        """,
    )


def test_an_idle_child_exits_at_once(background: BackgroundCluster) -> None:
    run(
        background,
        """
        import kvstore.client.sync.background
        kvstore.client.sync.background._CLOSE_TIMEOUT_S = 40  # if it waits for its parent's thread
        began = time.monotonic()
        in_child(lambda: None)
        assert time.monotonic() - began < 20
        assert kv.get("parent") == b"1"
        """,
    )


def test_a_child_has_none_of_its_parents_connections(background: BackgroundCluster) -> None:
    run(
        background,
        """
        def connections():
            found = 0
            for descriptor in map(int, os.listdir("/proc/self/fd")):
                try:
                    with socket.socket(fileno=os.dup(descriptor)) as each:
                        found += each.family == socket.AF_INET
                except OSError:
                    pass  # it is no socket, or was that of the listing
            return found

        def child():
            assert connections() == 0

        assert connections() > 0
        in_child(child)
        assert kv.get("parent") == b"1"
        """,
    )


def test_a_forked_child_neither_holds_nor_releases_the_lock_of_its_parent(
    background: BackgroundCluster,
) -> None:
    run(
        background,
        """
        def leave_the_block():
            try:
                lock.check()
            except LockLost as error:
                assert "forked" in str(error)
            else:
                raise AssertionError("the child holds it, too")
            lock.release()

        with kv.lock("nightly") as lock:
            in_child(leave_the_block)
            lock.check()
            assert kv.exists("nightly")
        """,
    )


def test_a_child_cannot_use_the_scan_of_its_parent_but_can_resume_from_its_cursor(
    background: BackgroundCluster,
) -> None:
    run(
        background,
        """
        for number in range(600): kv.put(f"{number:03}", "v")
        kv._client._core.dispatcher.routing.can_merge_scans = False  # one page would hold all keys
        scan = kv.scan_keys()
        next(scan)

        def child():
            try:
                list(scan)
            except RuntimeError as error:
                assert "forked" in str(error)
            else:
                raise AssertionError("the child went on")
            assert next(kv.scan_keys(cursor=scan.cursor)) == b"256"

        in_child(child)
        assert len(list(scan)) == 600
        """,
    )


def test_an_async_client_raises_at_once_in_a_forked_child(background: BackgroundCluster) -> None:
    run(
        background,
        """
        async def refused():
            for call in (client.get("parent"), client.put("child", "1"), client.count()):
                try:
                    await call
                except RuntimeError as error:
                    assert "forked" in str(error)
                else:
                    raise AssertionError("it went on")
            await client.aclose()

        def on_another_loop():
            asyncio.run(refused())

        async def main():
            global client
            async with AsyncClient(sys.argv[1]) as client:
                await client.get("parent")
                child = os.fork()
                if child == 0:
                    await refused()  # on what is left of the parent's event loop
                    os._exit(0)
                assert os.waitpid(child, 0)[1] == 0
                process = multiprocessing.get_context("fork").Process(target=on_another_loop)
                process.start()
                process.join()
                assert process.exitcode == 0
                assert await client.get("parent") == b"1"

        asyncio.run(main())
        """,
    )


@pytest.mark.parametrize("before", ["pass", "term.lost.set()", "daemonize()"])
def test_a_child_can_exit_from_inside_a_campaign(
    background: BackgroundCluster, before: str
) -> None:
    run(
        background,
        f"""
        import signal

        def daemonize():
            if child := os.fork():
                sys.exit(os.waitpid(child, 0)[1] != 0)

        for term in kv.campaign("leader", "parent", ttl=60):
            {before}
            in_child(lambda: signal.alarm(20))
            assert term.lost.is_set() or kv.lock("leader").holder() == b"parent"
            break
        """,
    )


def test_a_child_cannot_enter_or_read_the_watch_of_its_parent(
    background: BackgroundCluster,
) -> None:
    run(
        background,
        """
        watches = kv.watch(prefix="a"), kv.snapshot_and_watch(prefix="a")

        def child():
            for use in [use for each in watches for use in (each.__enter__, each.take)]:
                try:
                    use()
                except RuntimeError as problem:
                    assert "belongs to the parent" in str(problem)
                else:
                    sys.exit(1)

        in_child(child)
        """,
    )
