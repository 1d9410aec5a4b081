"""Two simulated clusters, A and B, and processes that use both. Time passes while a test waits."""

import asyncio
import gc
from argparse import Namespace
from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing, contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from kvstore import AsyncClient
from kvstore.cli.standby.switch_jobs import run_promote
from kvstore.codec.record import encode_record
from kvstore.datatools.archive.replace import Replacement
from kvstore.datatools.archive.table import backup_table
from kvstore.datatools.bulk.rows import is_state_key
from kvstore.datatools.mirror.compare import compare
from kvstore.datatools.mirror.mirror import Mirror
from kvstore.datatools.mirror.promotion import load_state, promote
from kvstore.datatools.mirror.state import MirrorState
from kvstore.datatools.mirror.switchover import Switchover
from kvstore.proof.simulation.cluster import SimulatedCluster
from kvstore.proof.simulation.config import PORT, ClientLoad, RunConfig
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.machine import SimulatedMachine
from kvstore.proof.simulation.runtime.network import NetworkConditions
from kvstore.proof.simulation.runtime.process_loop import unraisable_errors_ignored
from kvstore.proof.simulation.runtime.trace import RunTrace
from kvstore.server.node.settings.settings import NodeSettings

WITHIN_S = 120.0


def a_site(kernel: Kernel, letter: str, nodes: int, **more: object) -> SimulatedCluster:
    addresses = {f"{letter}{number}": f"{letter}{number}:{PORT}" for number in range(1, nodes + 1)}
    fields = {name: field.default for name, field in NodeSettings.model_fields.items()} | {
        "initial_nodes": addresses,
        "data_dir": Path("/data"),
        "replicas": nodes,
        "commit_log_segment_bytes": 1 << 16,
        "disk_reserve_bytes": 0,
        **more,
    }
    settings = {
        name: NodeSettings.model_construct(None, **fields | {"node_id": name, "listen": address})
        for name, address in addresses.items()
    }
    no_load = ClientLoad(0, 0, 1, 1.0, 1.0, 0, 0.0, 0.0, 1)
    config = RunConfig(nodes, settings, NetworkConditions(), 0.002, no_load, 0.0, {})
    cluster = SimulatedCluster(kernel, config, ())
    start(cluster)
    return cluster


def start(cluster: SimulatedCluster) -> None:
    for node in cluster.machines.values():
        node.start()


def crash(cluster: SimulatedCluster) -> None:
    for node in cluster.machines.values():
        node.crash()


class Process(SimulatedMachine):
    """A process with the clients `a` and `b`."""

    def __init__(self, sites: Sites, name: str) -> None:
        super().__init__(sites.kernel, name)
        self._sites, self._clients = sites, count()
        self.start = self.new_process().create_task
        self.a, self.b = self.client(sites.a), self.client(sites.b)
        self.warnings: list[str] = []
        self.task: asyncio.Task[Any]
        """The command that the process runs."""
        self.mirror: Mirror
        self.replacement: Replacement

    def client(self, cluster: SimulatedCluster) -> AsyncClient:
        return AsyncClient(
            cluster.endpoints,
            random=self.kernel.random(f"{self.name} {next(self._clients)}"),
            open_channel=partial(self.open_channel, cluster),
            boot_time=self.loop.time,
        )

    def result(self) -> Any:
        return self._sites.result(self.task)

    def catch_up(self) -> None:
        """Waits until the mirror's lag says that the target has all writes up to now."""
        now_s = self.loop.time
        since_s = now_s()

        async def watch_lag() -> None:
            while not self.task.done():
                lag_s = self.mirror.status.lag_s
                if lag_s is not None and lag_s < now_s() - since_s:
                    return
                await asyncio.sleep(0.05)
            self.task.result()

        self._sites.result(self.start(watch_lag()))


class Sites:
    """`kv` is a process for the test's own calls, which `run` makes."""

    def __init__(self, kernel: Kernel, a: SimulatedCluster, b: SimulatedCluster) -> None:
        self.kernel, self.a, self.b = kernel, a, b
        self._numbers = count(1)
        self.wait(4.0)
        self.kv = self.process()

    def process(self) -> Process:
        return Process(self, f"process{next(self._numbers)}")

    def wait(self, seconds: float) -> None:
        self.kernel.run_until(self.kernel.now_ns + int(seconds * NS_PER_S))

    def until(self, condition: Callable[[], object]) -> None:
        until_ns = self.kernel.now_ns + int(WITHIN_S * NS_PER_S)
        assert self.kernel.run_until(until_ns, lambda: bool(condition()))

    def result(self, task: asyncio.Task[Any]) -> Any:
        self.until(task.done)
        return task.result()

    def run(self, job: Coroutine[Any, Any, Any]) -> Any:
        return self.result(self.kv.start(job))

    def mirror(
        self,
        prefix: bytes = b"",
        *,
        back: bool = False,
        read_only: bool | None = None,
        **options: bool,
    ) -> Process:
        """Starts a mirror from A to B, or `back`."""
        process = self.process()
        source, target = (process.b, process.a) if back else (process.a, process.b)

        async def run() -> None:
            process.mirror = Mirror(
                source, target, prefix, process.warnings.append, read_only=read_only
            )
            with closing(process.mirror):
                await process.mirror.start(**options)
                await process.mirror.run()

        process.task = process.start(run())
        self.until(lambda: hasattr(process, "mirror"))
        return process

    def mirror_once(self, prefix: bytes = b"", **options: bool) -> Process:
        """Runs a mirror until it has caught up, and kills it."""
        process = self.mirror(prefix, **options)
        process.catch_up()
        process.end_process()
        return process

    def switchover(self, prefix: bytes = b"", *, back: bool = False) -> Process:
        """Starts a switchover from A to B, or `back`."""
        process = self.process()
        source, target = (process.b, process.a) if back else (process.a, process.b)

        async def run() -> Any:
            switchover = Switchover(source, target, prefix, process.warnings.append)
            process.mirror = switchover.mirror
            return await switchover.run()

        process.task = process.start(run())
        self.until(lambda: hasattr(process, "mirror"))
        return process

    def restore(self, saved: dict[bytes, bytes], prefix: bytes = b"") -> Process:
        """Starts `restore --replace` in A, of a backup with the keys in `saved`."""
        process = self.process()

        async def run() -> None:
            with backup_table() as table:
                table.add((key, encode_record(value, 1, 1, 1)) for key, value in saved.items())
                process.replacement = Replacement(table, prefix, process.warnings.append)
                await process.replacement.run(process.a, lambda _done: None)

        process.task = process.start(run())
        return process

    def force(self, prefix: bytes = b"") -> Process:
        """Starts `promote --force` in A."""
        process = self.process()
        options = SimpleNamespace(show=lambda *_output: None)
        arguments = Namespace(prefix=prefix, force=True, accept_old_fences=False)
        process.task = process.start(run_promote(process.a, options, arguments))
        return process

    def promote(self, client: AsyncClient, prefix: bytes = b"", **options: bool) -> MirrorState:
        return self.run(promote(client, prefix, self.kv.warnings.append, **options))

    def state(self, client: AsyncClient, prefix: bytes = b"") -> MirrorState | None:
        return self.run(load_state(client, prefix))

    def contents(self, client: AsyncClient, *, reserved: bool = False) -> dict[bytes, bytes]:
        async def scan() -> dict[bytes, bytes]:
            return {k: v async for k, v in client.scan() if reserved or not is_state_key(k)}

        return self.run(scan())

    def differences(self, prefix: bytes = b"") -> dict[bytes, str]:
        return self.run(compare(self.kv.a, self.kv.b, prefix, settle_s=0)).differences

    def separate(self, process: Process, cluster: SimulatedCluster, round_trip_s: float) -> None:
        for node in cluster.machines:
            for link in ((process.name, node), (node, process.name)):
                cluster.network.link(*link).distance_s = round_trip_s / 2


@contextmanager
def two_sites(
    seed: int = 1, nodes: int = 1, a: dict[str, Any] | None = None, b: dict[str, Any] | None = None
) -> Iterator[Sites]:
    """Yields A with two partitions and B with five, and with the settings in `a` and `b`."""
    kernel = Kernel(seed, RunTrace())
    try:
        yield Sites(
            kernel,
            a_site(kernel, "a", nodes, **{"partitions": 2} | (a or {})),
            a_site(kernel, "b", nodes, **{"partitions": 5} | (b or {})),
        )
    finally:
        with unraisable_errors_ignored():
            kernel.shut_down()
            gc.collect()


def numbered(keys: int, value: bytes = b"v", prefix: bytes = b"") -> dict[bytes, bytes]:
    return {b"%b%04d" % (prefix, number): value for number in range(keys)}


def lose_history(sites: Sites) -> None:
    """Makes A forget the changes so far."""
    for _ in range(4):
        sites.run(sites.kv.a.put_many({f"filler/{each}": bytes(50_000) for each in range(16)}))
        sites.wait(5)
    sites.run(sites.kv.a.delete_range(prefix="filler/"))
