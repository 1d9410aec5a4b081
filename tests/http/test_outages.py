"""Readiness and watches notice that a gateway is cut off, and sit out smaller faults."""

import asyncio
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, aclosing, asynccontextmanager
from types import SimpleNamespace

import pytest

from kvstore import DeadlineExceeded, LocalCluster, Unauthenticated, Unavailable
from kvstore.codec.routing import partition_for
from kvstore.gateways.http.logins import Logins
from kvstore.gateways.http.probes import partition_probes, succeed
from kvstore.gateways.http.readiness import Readiness
from tests.http.support import load, run_gateway
from tests.support.virtual_time import run
from tests.support.waiting import block_until

PARTITIONS = 8


class Cluster:
    """A cluster and its client. The map is always available, as at a node that is cut off."""

    def __init__(self, *, has_users: bool = False, partitions: int = PARTITIONS) -> None:
        self.partitions = partitions
        self.has_users = has_users
        self.down: set[int] = set()
        self.is_cut_off = False
        self.refusals = 0
        self.read_s = 0.0
        self.keys: list[bytes] = []

    def connect(self, _token: str | None) -> Cluster:
        return self

    async def _needs_login(self) -> bool:
        return False

    async def cluster_map(self, **_options: object) -> SimpleNamespace:
        if self.has_users and self.is_cut_off:
            await asyncio.sleep(5)
            raise Unavailable("this node may not know the cluster's newest users")
        if self.has_users:
            self.refusals += 1
            raise Unauthenticated("no token")
        settings = SimpleNamespace(key_bytes_max=20, value_bytes_max=1)
        return SimpleNamespace(cluster_id="a", partitions=range(self.partitions), settings=settings)

    async def status(self, **_options: object) -> SimpleNamespace:
        await asyncio.sleep(1)
        return SimpleNamespace(shape=None if self.is_cut_off else "from the meta group's leader")

    async def exists(self, key: bytes, timeout_s: float) -> bool:
        self.keys.append(key)
        for _ in range(int(timeout_s * 10)):
            if not self.is_cut_off and partition_for(key, self.partitions) not in self.down:
                return await asyncio.sleep(self.read_s, False)
            await asyncio.sleep(0.1)
        raise DeadlineExceeded("no leader")

    async def is_serving(self) -> bool:
        return not (self.is_cut_off or self.down)

    async def aclose(self) -> None:
        pass

    def logins(self) -> aclosing[Logins]:
        return aclosing(Logins(self.connect, Cluster.cluster_map, 5, allows_anonymous=True))


@asynccontextmanager
async def checking(cluster: Cluster) -> AsyncIterator[Readiness]:
    async with cluster.logins() as logins:
        readiness = Readiness(logins, lambda: [cluster.is_serving() for _ in range(3)])
        task = asyncio.create_task(readiness.run(has_users=cluster.has_users))
        yield readiness
        task.cancel()
        await asyncio.wait([task])


async def stays_ready(readiness: Readiness, seconds: int) -> bool:
    for _ in range(10 * seconds):
        if await readiness.outage_reason():
            return False
        await asyncio.sleep(0.1)
    return True


@pytest.mark.parametrize("partitions", [1, 2, PARTITIONS])
@pytest.mark.parametrize("has_users", [False, True])
def test_only_a_lasting_loss_of_the_majority_makes_a_gateway_unready(
    has_users: bool, partitions: int
) -> None:
    async def check() -> None:
        cluster = Cluster(has_users=has_users, partitions=partitions)
        async with checking(cluster) as readiness:
            assert await stays_ready(readiness, 30)
            assert cluster.refusals == 0
            cluster.is_cut_off = True  # a failover
            assert await stays_ready(readiness, 4)
            cluster.is_cut_off, cluster.down = False, {0}
            assert await stays_ready(readiness, 30)
            cluster.is_cut_off = True
            assert not await stays_ready(readiness, 10)
            cluster.is_cut_off = False
            await asyncio.sleep(7)
            assert await stays_ready(readiness, 30)

    run(check())


def test_slow_reads_count_but_a_minority_of_the_partitions_does_not() -> None:
    async def check() -> None:
        async with checking(cluster := Cluster()) as readiness:
            cluster.read_s, cluster.down = 5, {0, 1, 2, 3}
            assert await stays_ready(readiness, 60)
            cluster.down.add(4)
            assert not await stays_ready(readiness, 15)

    run(check())


@pytest.mark.parametrize(
    ("prefix", "reads"),
    [(b"", 8), (b"a%b/", 8), (b"{open", 8), (b"x" * 19, 8), (b"{tag}", 1), (b"x" * 20, 1)],
)
def test_a_watch_probes_each_of_its_partitions_within_its_prefix(prefix: bytes, reads: int) -> None:
    async def probe(login) -> bool:
        return await succeed(partition_probes(login, prefix), reads)

    async def check() -> None:
        async with cluster.logins() as logins:
            assert await logins.run(None, probe)

    cluster = Cluster()
    run(check())
    assert len({partition_for(key, PARTITIONS) for key in cluster.keys}) == reads
    assert all(key.startswith(prefix) and len(key) <= 20 for key in cluster.keys)


@pytest.mark.process
@pytest.mark.parametrize("secure", [False, True])
def test_a_gateway_that_reaches_only_a_minority_says_so(secure: bool) -> None:
    with LocalCluster(nodes=3, partitions=2, secure=secure) as cluster, ExitStack() as stack:
        flags = [f"--tls-ca={cluster.tls.ca}"] if secure else []
        gateway = stack.enter_context(run_gateway(cluster.endpoints, *flags))

        def readiness(seconds: float) -> Iterator[int]:
            end_s = time.monotonic() + seconds
            while time.monotonic() < end_s:
                yield gateway.monitoring("GET", "/readyz").status
                time.sleep(0.1)

        assert 200 in readiness(120)
        if not secure:
            events = stack.enter_context(gateway.http.watch("app/"))
            load(events)
        cluster.pause("n1")
        cluster.pause("n2")
        assert 503 in readiness(30)
        if not secure:
            assert [(name, data["status"]) for name, data in events] == [("problem", 503)]
        cluster.resume("n1")
        block_until(lambda: 200 in readiness(1))
