"""A cluster of real processes grows and shrinks under load, and no client operation fails."""

import asyncio
import contextlib
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore import AsyncClient, Client, InvalidArgument, LocalCluster
from kvstore.local.state import locked

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

CALLERS = 4
PAUSE_S = 0.3
"""The pause between a caller's rounds, which leaves CPU time for other tests."""


class Load:
    """Callers that increment, write and read back keys of their own until they are stopped.

    A failed operation stops the workload and fails the test.
    """

    def __init__(self, endpoints: str) -> None:
        self._endpoints = endpoints
        self._over = threading.Event()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Runs in a thread of its own; checks all counters at the end."""
        problems: list[BaseException] = []

        def run() -> None:
            try:
                asyncio.run(self._run())
            except BaseException as problem:
                problems.append(problem)

        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            self._over.set()
            thread.join()
        if problems:
            raise problems[0]

    async def _run(self) -> None:
        async with AsyncClient(self._endpoints, timeout_s=30.0) as client:
            await asyncio.gather(*(self._call(client, number) for number in range(CALLERS)))

    async def _call(self, client: AsyncClient, caller: int) -> None:
        rounds = 0
        while not self._over.is_set():
            for key in range(4):
                counter, text = f"counter/{caller}/{key}", f"text/{caller}/{key}"
                assert await client.increment(counter) == rounds + 1
                await client.put(text, str(rounds))
                assert await client.get(text) == str(rounds).encode()
            rounds += 1
            await asyncio.sleep(PAUSE_S)
        numbers = [await client.get(f"counter/{caller}/{key}") for key in range(4)]
        assert numbers == [str(rounds).encode()] * 4


def wait_until_settled(client: Client) -> dict[str, int]:
    """Returns how many partitions each node holds when nothing moves any more."""
    while True:
        shape = client.status().shape
        if shape is not None and shape.is_settled:
            return {str(name): node.partitions for name, node in shape.nodes.items()}
        time.sleep(0.2)


def test_a_cluster_grows_and_shrinks_again_under_load() -> None:
    with (
        LocalCluster(3, partitions=8) as cluster,
        Client(cluster.endpoints, timeout_s=20.0) as client,
    ):
        with Load(cluster.endpoints).running():
            assert cluster.add() == "n4"
            assert wait_until_settled(client) == {"n1": 6, "n2": 6, "n3": 6, "n4": 6}
            cluster.remove("n1")
            assert wait_until_settled(client) == {"n2": 8, "n3": 8, "n4": 8}
        with pytest.raises(InvalidArgument, match="3 replicas of each partition need 3 nodes"):
            cluster.remove("n2")
        cluster.stop("n3")
        cluster.start("n3")
        assert client.status().is_healthy
        assert cluster.node_ids == ("n2", "n3", "n4")


def test_a_node_may_exit_just_before_its_removal_stops_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node exits when it learns that `kvstore node remove` has removed it."""

    @contextlib.contextmanager
    def exiting_first(folder: Path) -> Iterator[None]:
        monkeypatch.undo()
        cluster.kill("n2")
        with locked(folder):
            yield

    with LocalCluster(1, partitions=1, replicas=1) as cluster:
        cluster.add("n2")
        monkeypatch.setattr("kvstore.local.cluster.locked", exiting_first)
        cluster.remove("n2")
        assert cluster.node_ids == ("n1",)


def test_a_single_node_cluster_grows_to_its_replication_factor_under_load() -> None:
    with (
        LocalCluster(1, partitions=4, replicas=3) as cluster,
        Client(cluster.endpoints, timeout_s=20.0) as client,
        Load(cluster.endpoints).running(),
    ):
        cluster.add()
        cluster.add()
        assert wait_until_settled(client) == {"n1": 4, "n2": 4, "n3": 4}
        assert all(len(group.replicas) == 3 for group in client.status().partitions)


def test_a_node_that_stays_down_is_replaced_automatically() -> None:
    with (
        LocalCluster(4, partitions=4, settings={"replace_after": "20s"}) as cluster,
        Client(cluster.endpoints, timeout_s=20.0) as client,
    ):
        assert wait_until_settled(client)["n2"] == 3
        cluster.kill("n2")
        while wait_until_settled(client)["n2"]:
            time.sleep(1)
        cluster.start("n2")
        while not wait_until_settled(client)["n2"]:
            time.sleep(1)
        assert wait_until_settled(client) == {"n1": 3, "n2": 3, "n3": 3, "n4": 3}
