"""Three etcd nodes on this machine, with etcd's defaults: each write is synced to disk."""

import json
import signal
import subprocess
import time
import urllib.error
import urllib.request
from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence
from itertools import cycle
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

from kvstore.local.ports import free_ports

_HOST: Final = "127.0.0.1"
_READY_TIMEOUT_S: Final = 120.0
# etcd keeps every revision until it is compacted, and by default rejects writes at 2 GiB. The
# benchmark must not hit that quota.
_QUOTA_BYTES: Final = 8 << 30
_TRANSACTION_PUTS_MAX: Final = 128


class EtcdCluster:
    """A context manager that runs a local etcd cluster, with data and logs in `folder`.

    `ports` has the nodes' client ports, then their peer ports, then the ports at which their peers
    reach them. `wrapper` returns a command that execs the node with the given data directory.
    `hosts` has the nodes' IP addresses, if they are not on loopback. A node that has not exited
    `stop_timeout_s` after SIGTERM is killed; a leader waits for a successor for seconds.
    """

    def __init__(
        self,
        folder: Path,
        nodes: int = 3,
        *,
        ports: Sequence[int] = (),
        hosts: Sequence[str] = (),
        wrapper: Callable[[Path], Sequence[str]] = lambda _data_dir: (),
        flags: Sequence[str] = (),
        stop_timeout_s: float = 10.0,
    ) -> None:
        self._ports = ports
        self._hosts = hosts or [_HOST] * nodes
        self._wrapper = wrapper
        self._flags = flags
        self._stop_timeout_s = stop_timeout_s
        self._folder = folder
        self._nodes = nodes
        self._processes: list[subprocess.Popen[bytes]] = []
        self._lines: dict[str, Sequence[str]] = {}
        self.addresses: list[str] = []

    @property
    def endpoints(self) -> str:
        """The client addresses, separated by commas."""
        return ",".join(self.addresses)

    @property
    def pids(self) -> list[int]:
        """The process ids of the nodes."""
        return [process.pid for process in self._processes]

    def term(self) -> int:
        """Returns the highest Raft term that a node reports."""
        return max(int(_status_of(address)["raftTerm"]) for address in self.addresses)

    def leader(self) -> int:
        """Returns the position of the leader among the nodes."""
        statuses = [_status_of(address) for address in self.addresses]
        return [each["header"]["member_id"] for each in statuses].index(statuses[0]["leader"])

    def put_many(self, values: Mapping[str, str]) -> None:
        """Preloads keys, in the largest transactions that etcd accepts by default."""
        url = f"http://{self.addresses[0]}/v3/kv/txn"
        puts = [{"requestPut": json_fields(key=key, value=value)} for key, value in values.items()]
        for first in range(0, len(puts), _TRANSACTION_PUTS_MAX):
            body = json.dumps({"success": puts[first : first + _TRANSACTION_PUTS_MAX]})
            urllib.request.urlopen(url, body.encode(), 30).close()

    def restart(self) -> None:
        """Stops all nodes, and starts them again with the same data and ports."""
        self._end()
        self._processes.clear()
        self.__enter__()

    def send_signal(self, position: int, number: signal.Signals) -> None:
        """Signals the node at `position`. After SIGTERM or SIGKILL, waits until it has exited."""
        self._processes[position].send_signal(number)
        if number in (signal.SIGTERM, signal.SIGKILL):
            self._processes[position].wait()

    def start(self, position: int) -> None:
        """Starts the node at `position` again, and waits until all nodes are healthy."""
        self._processes[position] = self._launch(*list(self._lines.items())[position])
        self._wait_ready()

    def __enter__(self) -> Self:
        ports = self._ports = self._ports or free_ports(_HOST, 2 * self._nodes)
        addresses = [f"{host}:{port}" for host, port in zip(cycle(self._hosts), ports)]
        clients = addresses[: self._nodes]
        urls = [f"http://{address}" for address in addresses[self._nodes :]]
        listens, peers = urls[: self._nodes], urls[-self._nodes :]
        names = [f"n{number}" for number in range(1, self._nodes + 1)]
        members = ",".join(f"{name}={peer}" for name, peer in zip(names, peers, strict=True))
        self._folder.mkdir(parents=True, exist_ok=True)
        for name, client, listen, peer in zip(names, clients, listens, peers, strict=True):
            line = [
                *self._wrapper(self._folder / name),
                *("etcd", "--name", name, "--data-dir", str(self._folder / name)),
                *("--listen-client-urls", f"http://{client}"),
                *("--advertise-client-urls", f"http://{client}"),
                *("--listen-peer-urls", listen, "--initial-advertise-peer-urls", peer),
                *("--initial-cluster", members, "--initial-cluster-state", "new"),
                *("--log-level", "error", "--quota-backend-bytes", str(_QUOTA_BYTES)),
                *self._flags,
            ]
            self._processes.append(self._launch(name, line))
        self.addresses = clients
        try:
            self._wait_ready()
        except BaseException:
            self._end()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        problem: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._end()

    def _launch(self, name: str, line: Sequence[str]) -> subprocess.Popen[bytes]:
        self._lines[name] = line
        with (self._folder / f"{name}.log").open("ab") as log:
            return subprocess.Popen(
                line, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

    def _wait_ready(self) -> None:
        deadline_s = time.monotonic() + _READY_TIMEOUT_S
        while not all(map(_is_healthy, self.addresses)):
            if time.monotonic() > deadline_s or any(p.poll() is not None for p in self._processes):
                raise SystemExit(f"etcd did not become ready; see the logs in {self._folder}")
            time.sleep(0.1)

    def _end(self) -> None:
        for process in self._processes:
            process.terminate()
        for process in self._processes:
            try:
                process.wait(self._stop_timeout_s)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


def json_fields(**fields: str) -> dict[str, str]:
    """Returns keys and values as etcd's JSON gateway takes them: in base64."""
    return {name: b64encode(text.encode()).decode() for name, text in fields.items()}


def _status_of(address: str) -> Any:
    with urllib.request.urlopen(f"http://{address}/v3/maintenance/status", b"{}", 30) as answer:
        return json.load(answer)


def _is_healthy(address: str) -> bool:
    try:
        with urllib.request.urlopen(f"http://{address}/health", timeout=2) as answer:
            return b'"true"' in answer.read()
    except urllib.error.HTTPError as refusal:
        refusal.close()
    except OSError:
        pass
    return False
