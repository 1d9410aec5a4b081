"""A simulated cluster that requires users, with an admin and plain gRPC callers."""

from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any
from unittest.mock import patch

import structlog

from kvstore.client.admin.access import UserManager
from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.levels import LEVEL
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.run import deferred_gc
from kvstore.proof.simulation.runtime.channel import SimulatedChannel
from kvstore.proof.simulation.runtime.kernel import Kernel
from kvstore.proof.simulation.runtime.process_loop import unraisable_errors_ignored
from kvstore.proof.simulation.runtime.trace import RunTrace
from kvstore.proof.workloads.probe_users import retry_until_acknowledged
from kvstore.security.access import Role
from kvstore.security.caller import Caller
from kvstore.security.login import NO_LOGIN, with_token
from kvstore.security.token_format import TOKEN_PREFIX
from kvstore.server.service.auth import audit
from tests.simulation.clusters import a_cluster
from tests.simulation.stage import Program, Stage

RESERVE_BYTES = 1 << 18
GET = Method(kv_pb2.GetRequest, kv_pb2.GetResponse)
PUT = Method(kv_pb2.PutRequest, kv_pb2.PutResponse)


class _Visitor(Program):
    """A program without a certificate."""

    def caller(self) -> Caller:
        return Caller(f"{self.name}:1")


class _Operator(Program):
    """A program with a node's certificate, which no change of users can lock out."""

    def caller(self) -> Caller:
        return Caller(f"{self.name}:1", node="n1")


class Site(Stage):
    """A stage whose nodes require users. Its programs have only their tokens."""

    def __init__(self, kernel: Kernel, nodes: int, **settings: object) -> None:
        settings = {"auth": "on", "disk_reserve_bytes": RESERVE_BYTES, **settings}
        super().__init__(a_cluster(kernel, None, nodes, **settings))
        self.operator = _Operator(self, "operator", None)
        self.users = UserManager(self.operator.kv, make_token=self.make_token)
        self._tokens = kernel.random("tokens")
        self.stranger = self.program()
        """The program that makes the plain gRPC calls."""
        self.audit_log: list[dict[str, Any]] = []
        """The lines of all nodes."""
        self._channels: dict[tuple[str, str | None], SimulatedChannel] = {}

    def make_token(self) -> str:
        bits = self._tokens.getrandbits
        return f"{TOKEN_PREFIX}_{bits(64):016x}_{bits(172):043x}"

    def program(self, token: str | None = None, **options: Any) -> Program:
        return _Visitor(self, f"program{next(self._numbers)}", token, **options)

    async def change(self, change: Callable[[UserManager], Awaitable[Any]]) -> None:
        """Repeats a change of users until it is acknowledged."""
        await retry_until_acknowledged(partial(change, self.users))

    def manage(self, change: Callable[[UserManager], Awaitable[Any]]) -> None:
        self.operator.run(self.change(change))

    def add_user(self, role: Role) -> str:
        """Creates a user with a role of the same name, and returns its token."""
        name = role.name
        self.manage(lambda users: users.set_role(role))
        self.manage(lambda users: users.add(name))
        self.manage(lambda users: users.grant(name, name))
        return self.operator.run(self.users.new_token(name))

    async def call[T](
        self, node: str, token: str | None, method: Method[Any, T], request: Any, timeout_s: float
    ) -> T:
        """Makes one gRPC call, in a task of `stranger`. Raises CallFailed."""
        if (node, token) not in self._channels:
            address = self.cluster.machines[node].original_address
            login = NO_LOGIN if token is None else with_token(token)
            self._channels[node, token] = self.stranger.open_channel(self.cluster, address, login)
        return await self._channels[node, token].call(method, request, timeout_s)

    def ask[T](
        self, node: SimulatedNode, token: str | None, method: Method[Any, T], request: Any
    ) -> T:
        """Makes one gRPC call, and waits for its response. Raises CallFailed."""
        return self.stranger.run(self.call(node.name, token, method, request, 5.0))

    def code_of(
        self, node: SimulatedNode, token: str | None, method: Method[Any, Any], request: Any
    ) -> Code:
        """Makes one gRPC call, and returns its status."""
        try:
            self.ask(node, token, method, request)
        except CallFailed as error:
            return error.code
        return Code.OK

    def logged(self, event: str) -> list[dict[str, Any]]:
        return [each for each in self.audit_log if each["event"] == event]

    def meta_leaders(self) -> list[SimulatedNode]:
        return [node for node in self.cluster.nodes if node.host.replicas[META_GROUP].is_leader]

    def meta_leader(self) -> SimulatedNode:
        self.until(lambda: len(self.meta_leaders()) == 1)
        return self.meta_leaders()[0]

    def fill_disk(self, node: SimulatedNode, free_bytes: int = RESERVE_BYTES * 2 // 5) -> None:
        """Leaves so little space that the node takes no writes, and by default no less."""
        node.files.capacity_bytes = node.files.used_bytes + free_bytes

    def cut(self, node: SimulatedNode, others: list[SimulatedNode]) -> Callable[[], None]:
        """Cuts the links between `node` and `others`, and returns the function that heals them."""
        network = self.cluster.network
        links = [(node.name, each.name) for each in others]
        links += [(target, source) for source, target in links]
        for link in links:
            network.cut(*link)

        def heal() -> None:
            for link in links:
                network.heal(*link)

        return heal


@contextmanager
def _collecting(audit_log: list[dict[str, Any]]) -> Iterator[None]:
    """Starts a new audit log, and drops all other lines."""

    def collect(_logger: object, _level: str, event: Any) -> Any:
        if event.get("logger") == "kvstore.audit":
            audit_log.append(event)
        raise structlog.DropEvent

    before = structlog.get_config()
    structlog.configure(processors=[collect], cache_logger_on_first_use=False)
    fresh = {"_log": audit.new_logger(), "_repeats": OrderedDict(), "_distinct": Counter()}
    try:
        with patch.multiple(audit, **fresh):
            yield
    finally:
        structlog.configure(**before)


@contextmanager
def a_site(
    *, seed: int = 1, nodes: int = 3, level: int = LEVEL, **settings: object
) -> Iterator[Site]:
    kernel = Kernel(seed, RunTrace())
    site = Site(kernel, nodes, **settings)
    with deferred_gc(), _collecting(site.audit_log):
        try:
            for node in site.cluster.machines.values():
                node.level = level
                node.start()
            site.wait(4.0)
            yield site
        finally:
            with unraisable_errors_ignored():
                kernel.shut_down()
