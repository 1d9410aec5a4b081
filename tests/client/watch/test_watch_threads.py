"""Watches of the synchronous client: iteration, closing, Ctrl-C and forks."""

import signal
import threading
import time
from itertools import islice

import pytest

from kvstore import Client, ClientClosed, SyncWatch
from tests.client.background import BackgroundCluster
from tests.client.sync.test_forks import run


def test_a_sync_watch_delivers_the_writes_of_other_threads(background: BackgroundCluster) -> None:
    with Client(background.cluster.endpoints) as kv, kv.watch(prefix="k") as changes:
        writer = threading.Thread(target=lambda: [kv.put(f"k{n:03}", "v") for n in range(300)])
        writer.start()
        keys = {change.key for change in islice(changes, 300)}
        writer.join()
    assert len(keys) == 300


def test_the_cursor_of_a_sync_watch_resumes_after_the_last_delivered_change(
    background: BackgroundCluster,
) -> None:
    first, second = background.cluster.keys_of(1, 2)
    with Client(background.cluster.endpoints) as kv:
        with kv.watch() as changes:
            kv.put(first, "v")
            kv.put(second, "v")
            while len(changes._source._run.inbox) < 2:  # type: ignore[union-attr]
                time.sleep(0.001)
            assert next(changes).key == first
            cursor = changes.cursor
        assert next(kv.watch(cursor=cursor)).key == second


def test_the_sync_client_supports_snapshot_and_watch_and_wait_for(
    background: BackgroundCluster,
) -> None:
    with Client(background.cluster.endpoints) as kv:
        kv.put("a", "1")
        with kv.snapshot_and_watch() as changes:
            assert [change.key for change in changes.take()] == [b"a"]
            assert changes.take(wait_s=0.05) == []
        threading.Timer(0.05, kv.put, ("b", "2")).start()
        found = kv.wait_for("b")
        assert found is not None
        assert found.value == b"2"


@pytest.mark.parametrize("end", ["watch", "client"])
def test_iteration_ends_when_another_thread_closes_the_watch_or_the_client(
    background: BackgroundCluster, end: str
) -> None:
    with Client(background.cluster.endpoints) as kv:
        changes = kv.watch("k").__enter__()
        ended: list[object] = []

        def loop(changes: SyncWatch) -> None:
            try:
                ended.append(list(changes))
            except ClientClosed as problem:
                ended.append(problem)

        thread = threading.Thread(target=loop, args=(changes,))
        thread.start()
        time.sleep(0.05)
        changes.close() if end == "watch" else kv.close()
        thread.join(5)
        assert ended == [[]] if end == "watch" else isinstance(ended[0], ClientClosed)


def test_ctrl_c_ends_a_loop_that_waits_and_loses_nothing(background: BackgroundCluster) -> None:
    run(
        background,
        """
        import signal
        with kv.watch("k") as changes:
            threading.Timer(0.3, os.kill, (os.getpid(), signal.SIGINT)).start()
            try:
                next(changes)
                raise AssertionError("there was nothing")
            except KeyboardInterrupt:
                pass
            kv.put("k", "later")
            assert next(changes).value == b"later"
        """,
    )
    assert signal.getsignal(signal.SIGINT) is not None


def test_a_child_cannot_use_the_watch_of_its_parent_but_can_resume_from_its_cursor(
    background: BackgroundCluster,
) -> None:
    run(
        background,
        """
        changes = kv.watch("k")
        with changes:
            kv.put("k", "1")

            def child():
                try:
                    next(changes)
                    raise AssertionError("the parent's watch was used")
                except RuntimeError as problem:
                    assert "resume from its cursor" in str(problem)
                with kv.watch(cursor=changes.cursor) as own:
                    assert next(own).value == b"1"

            in_child(child)
            assert next(changes).value == b"1"
            kv.put("k", "2")
            assert next(changes).value == b"2"
        """,
    )


def test_an_async_watch_raises_in_a_forked_child(background: BackgroundCluster) -> None:
    run(
        background,
        """
        async def parent():
            client = AsyncClient(sys.argv[1])
            changes = client.watch("k")
            await changes.__aenter__()
            return client, changes

        async def go_on():
            try:
                await anext(changes)
                raise AssertionError("the parent's watch was used")
            except RuntimeError as problem:
                assert "resume from its cursor" in str(problem)

        def child():
            asyncio.run(go_on())
            os._exit(0)  # at another end, asyncio reports that the parent's loop is not closed

        loop = asyncio.new_event_loop()
        client, changes = loop.run_until_complete(parent())
        in_child(child)
        loop.run_until_complete(changes.aclose())
        loop.run_until_complete(client.aclose())
        loop.close()
        """,
    )
