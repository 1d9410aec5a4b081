"""The chaos load: clients in this process that run workloads at a steady rate."""

import asyncio
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Final, cast

from kvstore import AsyncClient, Client
from kvstore.client.sync.threads import connect_like
from kvstore.client.transport.channel import OpenChannel
from kvstore.errors import KVStoreError
from kvstore.proof.chaos.blocking import BLOCKING_WORKLOADS, BlockingCaller, SessionOfManyClients
from kvstore.proof.chaos.recorder import ChaosRecorder
from kvstore.proof.judge.finding import Violation
from kvstore.proof.workloads import WORKLOADS, Workload
from kvstore.proof.workloads.coordination import CoordinationWorkload
from kvstore.proof.workloads.lifetime import FollowedTtlWorkload
from kvstore.proof.workloads.mixed.workload import WHOLE_CLUSTER_FEATURES, MixedWorkload
from kvstore.proof.workloads.session import WorkloadSession
from kvstore.security.tls import Tls

_TIMEOUT_S = 3.0
_READ_BACK_TIMEOUT_S = 30.0
_NEAR_CACHE_BYTES = 1 << 20
"""Every second client has a near cache of this size."""
_ROLES, _BLOCKING, _ONE_WRITE = 8, 2, 4
"""Of every eight clients, the second is a blocking one, and the fourth is new for each write."""
_ONE_WRITE_PAUSE_S = 0.1
"""The least mean pause of such a client, since each write costs a thread and new connections."""


def create_workload(name: str, prefix: bytes, clients: int) -> Workload:
    """Returns the workload `name` for a load with this number of `clients`."""
    if name == FollowedTtlWorkload.name:
        return FollowedTtlWorkload(prefix)
    if name == CoordinationWorkload.name and clients < _BLOCKING + 4:
        # Clients 2 and 6 run the elections, but client 2 may be a blocking one, which cannot.
        return CoordinationWorkload(prefix, first_client=1)
    if name == MixedWorkload.name and prefix:  # only a run in a shared cluster has a prefix
        return MixedWorkload(prefix, skipped_features=WHOLE_CLUSTER_FEATURES)
    return WORKLOADS[name](prefix)


class ChaosLoad:
    """The clients of a chaos run and the workloads that they run."""

    def __init__(
        self,
        endpoints: str,
        open_channel: OpenChannel,
        recorder: ChaosRecorder,
        workloads: Sequence[Workload],
        *,
        clients: int,
        rate: float,
        seed: int,
        timeout_s: float = _TIMEOUT_S,
        tls: Tls | None = None,
        token_of: Callable[[int], str | Path | None] = lambda _number: None,
    ) -> None:
        """Prepares the load without starting it.

        `rate` limits the operations per second of all clients together; 0 means no limit.
        `timeout_s` is the timeout of each operation. `token_of` returns the token of a client by
        its number; number 0 is used for all clients outside the load.
        """
        self._endpoints = endpoints
        self._open_channel = open_channel
        self._recorder = recorder
        self._workloads = tuple(workloads)
        self._clients = clients
        self._pause_s = clients / rate if rate else 0.0
        self._seed = seed
        self._timeout_s = timeout_s
        self._tls = tls
        self._token_of = token_of
        self.unused_workloads: Final = {each.name for each in workloads}
        """The names of the workloads that no client has drawn yet."""
        self.failure: str | None = None
        """Describes the first unexpected exception in a workload, if there was one."""
        self._stopping = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    def client(
        self, timeout_s: float | None = None, near_cache_bytes: int = 0, number: int = 0
    ) -> AsyncClient:
        """Returns a new client of the cluster, which the caller must close."""
        return AsyncClient(
            self._endpoints,
            timeout_s=timeout_s or self._timeout_s,
            open_channel=self._open_channel,
            near_cache_bytes=near_cache_bytes,
            tls=self._tls,
            token=self._token_of(number),
        )

    def _blocking_client(self, number: int) -> Client:
        """Returns a new blocking client, whose connections pass through the network's faults."""
        client: Client = Client(
            self._endpoints, timeout_s=self._timeout_s, tls=self._tls, token=self._token_of(number)
        )
        connect_like(client, self.client(number=number))  # Client has no `open_channel`
        return client

    def start(self) -> None:
        """Starts the clients."""
        self._tasks = [
            asyncio.create_task(self._run_client(number)) for number in range(1, self._clients + 1)
        ]

    def raise_if_failed(self) -> None:
        """Raises any exception that ended a client early, which is a bug in this tool."""
        for task in self._tasks:
            if task.done() and not task.cancelled():
                task.result()

    async def stop(self) -> None:
        """Stops the clients, and waits for their operations in flight."""
        self._stopping.set()
        await asyncio.gather(*self._tasks)

    async def read_back(self, timeout_s: float) -> bool:
        """Reads everything back with a fresh client. Returns whether that succeeded in time.

        Operations still in flight at the timeout have an unknown outcome.
        """
        try:
            async with self.client(_READ_BACK_TIMEOUT_S) as client, asyncio.timeout(timeout_s):
                numbered = enumerate(dict.fromkeys(self._workloads), self._clients + 1)
                await asyncio.gather(
                    *(
                        self._read_all(
                            workload, WorkloadSession(number, client, self._recorder, self.client)
                        )
                        for number, workload in numbered
                    )
                )
        except TimeoutError, KVStoreError:
            return False
        return True

    async def _read_all(self, workload: Workload, session: WorkloadSession) -> None:
        for key in workload.all_objects():
            with self._recording_problems(workload):
                await workload.read_back(session, key)

    @contextmanager
    def _recording_problems(self, workload: Workload) -> Iterator[None]:
        """Records a Violation as an event, and an unexpected exception as `failure`.

        The run goes on, so that its history is checked: a corrupt value from a node can cause any
        exception in a workload. A KVStoreError passes through.
        """
        try:
            yield
        except Violation as found:
            self._recorder.event("violation", promise=found.invariant, detail=found.detail)
        except KVStoreError:
            raise
        except Exception as error:
            place = traceback.extract_tb(error.__traceback__)[-1]
            self.failure = self.failure or (
                f"the workload {workload.name} raised {error!r:.200} at"
                f" {Path(place.filename).name}:{place.lineno}: a node returned a malformed result,"
                " or kvstore has a bug in the client or the workload"
            )

    async def delete(self, prefix: bytes) -> None:
        """Deletes this run's keys, which have `prefix`. Raises KVStoreError."""
        async with self.client(_READ_BACK_TIMEOUT_S) as client:
            await client.delete_range(prefix=prefix)

    async def _run_client(self, number: int) -> None:
        """Runs client `number` until the load stops."""
        role = number % _ROLES
        simple = [each for each in self._workloads if each.name in BLOCKING_WORKLOADS]
        if not simple or role not in (_BLOCKING, _ONE_WRITE):
            async with self.client(None, _NEAR_CACHE_BYTES if number % 2 else 0, number) as client:
                session = WorkloadSession(number, client, self._recorder, self.client)
                await self._run_steps(session, self._workloads, self._pause_s)
            return
        is_brief, open_client = role == _ONE_WRITE, partial(self._blocking_client, number)
        kind = SessionOfManyClients if is_brief else WorkloadSession
        pause_s = max(self._pause_s, _ONE_WRITE_PAUSE_S) if is_brief else self._pause_s
        async with BlockingCaller(open_client, client_per_write=is_brief) as caller:
            session = kind(number, cast("AsyncClient", caller), self._recorder, self.client)
            await self._run_steps(session, simple, pause_s)

    async def _run_steps(
        self, session: WorkloadSession, workloads: Sequence[Workload], pause_s: float
    ) -> None:
        """Performs steps of random `workloads`, `pause_s` apart on average."""
        random = Random(f"chaos {self._seed} client {session.number}")
        while not self._stopping.is_set():
            workload = random.choice(workloads)
            self.unused_workloads.discard(workload.name)
            # An error is already recorded in the history.
            with suppress(KVStoreError), self._recording_problems(workload):
                await workload.step(session, random)
            if pause_s:
                await self._pause(random.expovariate(1 / pause_s))

    async def _pause(self, pause_s: float) -> None:
        """Sleeps for `pause_s`, or until the load stops."""
        try:
            async with asyncio.timeout(pause_s):
                await self._stopping.wait()
        except TimeoutError:
            return
