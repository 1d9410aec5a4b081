"""The first phase of a run on thin links, which checks service while a fault lasts.

A client moves large values throughout the phase, and at most one node has a lasting fault. The
prober of `kvstore chaos` meanwhile writes and reads a key of every partition.
"""

import asyncio
from collections.abc import Sequence
from itertools import permutations
from typing import Final

from kvstore.cluster.ids import PartitionId
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.clients import bulk
from kvstore.proof.simulation.clients.client import SimulatedClient
from kvstore.proof.simulation.clients.prober import key_in
from kvstore.proof.simulation.clients.worker import WorkerClient
from kvstore.proof.simulation.cluster import SimulatedCluster
from kvstore.proof.simulation.faults.context import FaultContext, no_undo
from kvstore.proof.simulation.faults.lasting import LASTING_FAULTS
from kvstore.proof.simulation.runtime.kernel import NS_PER_S
from kvstore.proof.simulation.runtime.machine import SimulatedMachine
from kvstore.proof.workloads.service import BOUND_S, PROMISE, SETTLE_S, ServiceProber, ServiceResult

ONLY_THIN: Final = "thin links"
"""The name of the case in which no node has a fault. Service then gets no time to settle."""
_CASES: Final = (ONLY_THIN, ONLY_THIN, *LASTING_FAULTS)
_START_TIMEOUTS: Final = 3
"""The time for the first elections, in maximum election timeouts."""
_CHECKED_S: Final = 2 * BOUND_S
_ONLY_THIN_S: Final = 20.0
_WORKER_SLOWDOWN: Final = 16
"""The workers' calls cost far more real time than the rest of this long phase."""
_OUTLASTS_SHARE: Final = 0.5
"""Share of seeds whose lasting fault stays while random faults follow."""
_SENT_FACTOR_MAX: Final = 1.5
_OTHER_BYTES_PER_S: Final = 20_000
"""An allowance for each copy of the other clients' writes."""
_IDLE_BYTES_PER_S: Final = 5_000
"""An allowance for the heartbeats and probes on each link."""


class LastingPhase:
    """Injects a lasting fault, and raises Violation unless every key is served meanwhile."""

    def __init__(
        self,
        cluster: SimulatedCluster,
        clients: list[SimulatedClient],
        workers: Sequence[WorkerClient],
    ) -> None:
        self._cluster = cluster
        self._workers = workers
        self._random = cluster.kernel.random("lasting")
        self._context = FaultContext(cluster, clients, self._random)
        self._bulk = bulk.BulkClient(cluster)
        self._prober = SimulatedMachine(cluster.kernel, "prober")
        self._clients = [each.name for each in (*clients, *workers, self._bulk, self._prober)]
        self._undo = no_undo
        self._result: ServiceResult | None = None
        self.fault: Final = self._random.choice(_CASES)

    def run(self) -> None:
        """Runs the phase. The large values, and in some seeds the fault, go on until `end`."""
        cluster, is_only_thin = self._cluster, self.fault == ONLY_THIN
        self._slow_workers(_WORKER_SLOWDOWN)
        start_s = _START_TIMEOUTS * cluster.config.election_timeout_s
        duration_s = _ONLY_THIN_S if is_only_thin else SETTLE_S + _CHECKED_S
        self._prober.new_process().spawn(self._probe(start_s, duration_s))
        self._run_for(start_s)
        victim = self._context.random_target()
        where = self.fault if is_only_thin else f"{self.fault} at {victim}"
        settled_s = cluster.now_s + (0.0 if is_only_thin else SETTLE_S)
        cluster.kernel.record("lasting fault", where)
        self._bulk.start()
        if not is_only_thin:
            self._undo = LASTING_FAULTS[self.fault](self._context, victim, self._clients)
        self._run_for(duration_s)
        cluster.kernel.run_until(
            cluster.kernel.now_ns + int(2 * bulk.TIMEOUT_S * NS_PER_S),
            lambda: self._result is not None and self._bulk.began_s is None,
        )
        for problem in (self._small_problem(), self._bulk_problem(settled_s)):
            if problem:
                raise Violation(PROMISE, f"during {where}, {problem}")
        if is_only_thin:
            self._check_traffic()
        self._slow_workers(1)
        if self._random.random() >= _OUTLASTS_SHARE:
            self._end_fault()

    def end(self) -> None:
        """Ends the fault, and kills the client with the large values in the middle of its call."""
        self._end_fault()
        self._bulk.end_process()

    def _end_fault(self) -> None:
        undo, self._undo = self._undo, no_undo
        undo()

    def _run_for(self, seconds: float) -> None:
        kernel = self._cluster.kernel
        kernel.run_until(kernel.now_ns + int(seconds * NS_PER_S))

    def _slow_workers(self, factor: int) -> None:
        for worker in self._workers:
            worker.slowdown = factor

    async def _probe(self, start_s: float, duration_s: float) -> None:
        """Connects to the leaders, as far as it can before `start_s`, and then probes."""
        partitions = self._cluster.config.any_settings.partitions
        keys = [key_in(PartitionId(each), partitions, b"service/") for each in range(partitions)]
        async with self._prober.open_client(
            self._cluster, self._random, all_endpoints=True
        ) as client:
            warm_up = client.get_many(keys, timeout_s=start_s)
            await asyncio.gather(warm_up, asyncio.sleep(start_s), return_exceptions=True)
            prober = ServiceProber(client, keys)
            self._result = await prober.probe_during(asyncio.sleep(duration_s))

    def _small_problem(self) -> str:
        """Says how the prober's requests were not served, or returns ""."""
        result = self._result
        if result is None:
            return "the prober did not end"
        if self.fault == ONLY_THIN:
            failed = result.failed_while_settling
            return f"{failed} small requests took more than {BOUND_S:g} s" if failed else ""
        if result.failed:
            return f"{result.failed} of {result.requests} requests failed: {result.last_error}"
        return "" if result.requests else "no request ended"

    def _bulk_problem(self, settled_s: float) -> str:
        """Says how a call with large values was not served, or returns ""."""
        if self._bulk.began_s is not None:
            return "a call with large values did not end"
        errors = [error for began_s, error in self._bulk.failures if began_s >= settled_s]
        return f"a call with large values failed: {errors[0]}" if errors else ""

    def _check_traffic(self) -> None:
        """Checks that neither the client nor the leaders have sent large values again and again."""
        cluster, written = self._cluster, self._bulk.written_bytes
        nodes = list(cluster.machines)
        for who, links, copies in (
            ("the client", [(self._bulk.name, node) for node in nodes], 1),
            ("the nodes", list(permutations(nodes, 2)), cluster.config.any_settings.replicas - 1),
        ):
            sent = sum(cluster.network.link(*link).sent_bytes for link in links)
            other_bytes_per_s = _OTHER_BYTES_PER_S * copies + _IDLE_BYTES_PER_S * len(links)
            if sent > _SENT_FACTOR_MAX * copies * written + other_bytes_per_s * cluster.now_s:
                detail = f"{who} sent {sent} bytes for {copies} copies of {written} bytes"
                raise Violation("nothing is sent twice", detail)
