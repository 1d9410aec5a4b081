"""Chaos targets made of local processes, and clusters that are already running."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kvstore.errors import ConfigurationError, InvariantViolation, Unavailable
from kvstore.local import LocalCluster, ProcessState
from kvstore.local.state import has_cluster, read_state
from kvstore.parsing.values import split_list
from kvstore.proof.chaos.commands import in_thread
from kvstore.proof.chaos.hosts.throttle import Throttle
from kvstore.proof.chaos.leftovers import Leftovers
from kvstore.proof.chaos.target import ChaosTarget, ClusterPart
from kvstore.security.tls import Tls

_LOG_LINES_SHOWN: Final = 8
_OPEN_TIMEOUT_S: Final = 10.0


class ProcessTarget(ChaosTarget):
    """The base class of clusters under test whose nodes are processes on this machine."""

    def __init__(self) -> None:
        super().__init__()
        self._cluster: LocalCluster | None = None
        self._stopped: set[str] = set()
        """The nodes that a fault has killed or stopped."""
        self._throttles: dict[str, Throttle] = {}

    @property
    def cluster(self) -> LocalCluster:
        """The local cluster that manages the processes."""
        if self._cluster is None:
            raise InvariantViolation("the cluster is used before it is open")
        return self._cluster

    async def kill(self, node: str) -> None:
        """Sends SIGKILL to the node."""
        self._stopped.add(node)
        await in_thread(self.cluster.kill, node)

    async def stop(self, node: str) -> None:
        """Stops the node gracefully, and waits until it has exited."""
        self._stopped.add(node)
        await in_thread(self.cluster.stop, node)

    async def start(self, node: str) -> None:
        """Starts the node, without waiting until it serves."""
        await in_thread(self.cluster.start, node, wait=False)
        self._stopped.discard(node)

    async def start_all(self) -> None:
        """Starts all nodes that a fault has killed or stopped."""
        for node in sorted(self._stopped):
            if self.cluster.process_state(node) is ProcessState.DOWN:
                await self.start(node)
        self._stopped.clear()

    async def pause(self, node: str) -> None:
        """Sends SIGSTOP to the node. Ends its throttling, which would resume it."""
        await self.unthrottle(node)
        await in_thread(self.cluster.pause, node)

    async def resume(self, node: str) -> None:
        """Sends SIGCONT to the node."""
        await in_thread(self.cluster.resume, node)

    async def throttle(self, node: str, share: float) -> None:
        """Pauses and resumes the node many times a second."""
        await self.unthrottle(node)
        process = read_state(self.cluster.data_dir).nodes[node].process
        if process is None:
            raise Unavailable(f"{node} is down")
        self._throttles[node] = throttle = Throttle(process, share)
        await in_thread(throttle.start)

    async def unthrottle(self, node: str) -> None:
        """Lets the node run freely again."""
        if throttle := self._throttles.pop(node, None):
            await in_thread(throttle.stop)

    async def describe_crashed_node(self) -> str | None:
        """Describes a node that exited although no fault stopped it, or returns None."""
        if self._cluster is None:
            return None
        for node in self.nodes:
            if node not in self._stopped and self.cluster.process_state(node) is ProcessState.DOWN:
                last = self.cluster.logs(node, _LOG_LINES_SHOWN).rstrip()
                return f"{node} exited although no fault stopped it; its log ends with:\n{last}"
        return None

    def logs(self) -> Sequence[Path]:
        """Returns the nodes' log files."""
        if self._cluster is None or not has_cluster(self._cluster.data_dir):
            return ()
        return [self._cluster.log_file(node) for node in self.nodes]


class RunningTarget(ProcessTarget):
    """An existing cluster that the chaos run did not start.

    The run injects faults only with the user's explicit permission. It can find the
    cluster's processes only if `kvstore local` started them.
    """

    name = "running"
    is_shared = True

    def __init__(
        self,
        endpoints: str,
        *,
        owned: bool,
        data_dir: Path | None,
        tls: Tls | None = None,
        token: str | Path | None = None,
    ) -> None:
        """Raises ConfigurationError if `endpoints` do not belong to the cluster in `data_dir`.

        `owned` means that the user allows faults. `data_dir` is the cluster's `kvstore local`
        folder. `tls` and `token` apply to all clients.
        """
        super().__init__()
        self._tls, self._token = tls, token
        self._endpoints = endpoints
        self._allows_faults = owned
        self._data_dir = data_dir
        if data_dir is not None:
            self._cluster = LocalCluster.attach(data_dir)
            known = self._cluster.addresses.values()
            for endpoint in split_list(endpoints):
                if endpoint not in known:
                    raise ConfigurationError(
                        f"endpoints names {endpoint}; the cluster in {data_dir} is at "
                        f"{', '.join(known)}"
                    )

    @property
    def endpoints(self) -> str:
        """The endpoints that the user gave."""
        return self._endpoints

    @property
    def tls(self) -> Tls | None:
        """The TLS files that the user gave."""
        return self._tls

    @property
    def token(self) -> str | Path | None:
        """The token that the user gave."""
        return self._token

    def why_unsupported(self, part: ClusterPart) -> str | None:
        """Returns why faults cannot break `part`, or None if they can.

        Only process faults are possible, and only if the user allows faults and has named the
        cluster's folder.
        """
        if not self._allows_faults:
            return (
                f"the cluster at {self._endpoints} was not started by this run, so faults need "
                "--i-own-this-cluster"
            )
        if part not in (ClusterPart.PROCESSES, ClusterPart.CPU):
            return (
                "faults can reach only the processes of a running cluster, not its network, "
                "clocks or data; leave --endpoints out for a cluster that this command starts "
                "itself"
            )
        if self._data_dir is None:
            return (
                "its processes are not known here; give --data-dir with the folder of the cluster "
                "that `kvstore local` runs"
            )
        return None

    async def describe_crashed_node(self) -> str | None:
        """Describes a node that has exited, unless the user alone injects the faults."""
        return await super().describe_crashed_node() if self._allows_faults else None

    async def open(self, parts: frozenset[ClusterPart], folder: Path) -> None:
        """Fetches the names of the nodes. Raises Unavailable if no node responds."""
        async with self.client(timeout_s=_OPEN_TIMEOUT_S) as client:
            self.nodes = tuple([str(n.node_id) for n in (await client.cluster_map()).nodes])

    async def close(self) -> None:
        """Does nothing, because the cluster does not belong to this run."""

    def leftovers(self, folder: Path) -> Leftovers:
        """Returns the cluster whose nodes may be left paused. Killed nodes stay down."""
        may_pause = self._allows_faults and self._cluster is not None
        return Leftovers(users_cluster=str(self.cluster.data_dir) if may_pause else None)
