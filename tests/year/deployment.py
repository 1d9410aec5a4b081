"""The processes of a run: a secure cluster, its gateways, backup, mirror and standby."""

import asyncio
import subprocess
import sys
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from kvstore import AsyncClient, LocalCluster, Tls
from kvstore.client.admin.access import UserManager
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.security.certificates import create_certificates
from tests.support.waiting import until
from tests.year.clock import DAY_S

TIMEOUT_S = 90
"""For every call and wait. It only has to be long enough for a busy machine."""
PARTITIONS = 4
SEGMENT_BYTES = 8 << 20
NODES = ("n1", "n2", "n3")
SERVICES = ("redis", "http", "backup", "mirror")
PROCESSES = (*NODES, "standby", *SERVICES)
USERS = ("admin", "app", "backup", "mirror")
SCRUB_INTERVAL_S = 10
"""Scrubs count ticks, which no jump moves, so they come this often in real time."""
_KVSTORE = (sys.executable, "-P", "-m", "kvstore")
_OPENER = build_opener(ProxyHandler({}))


async def wait_until(condition: Callable[[], object], what: str) -> None:
    """Polls `condition`, which may be async. The clocks must not jump meanwhile."""
    try:
        await until(condition, within_s=TIMEOUT_S, every_s=0.1)
    except TimeoutError:
        raise AssertionError(f"timed out waiting until {what}") from None


def tls_flags(tls: Tls, start: str = "--") -> list[str]:
    """Returns the flags of a command that connects with `tls`."""
    files = {"ca": tls.ca, "cert": tls.cert, "key": tls.key}
    return [f"{start}tls-{name}={file}" for name, file in files.items() if file]


async def kvstore(*words: object) -> str:
    """Runs a command that must succeed, and returns its output."""
    command = [*_KVSTORE, *map(str, words)]
    done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True)
    assert done.returncode == 0, f"{command} exited with {done.returncode}: {done.stderr}"
    return done.stdout


class Deployment:
    """Starts and stops the processes, and reads their logs and metrics."""

    def __init__(self, folder: Path, step_days: float, keep_days: int) -> None:
        self.folder = folder
        self.keep_days = keep_days
        ports = free_ports(HOST, len(PROCESSES) + 2)
        self._metrics_ports = {name: ports.pop() for name in PROCESSES}
        self.redis_port, self.http_port = ports.pop(), ports.pop()
        # A watch outlives a jump only if the history is longer than the jump.
        self._settings = {
            "history_s": round(2.5 * step_days * DAY_S),
            "memory_bytes": 256 << 20,
            "commit_log_segment_bytes": SEGMENT_BYTES,
            "commit_log_lagging_segments": 1,
            "scrub_interval_s": SCRUB_INTERVAL_S,
            "replace_after": "20s",
        }
        self.cluster = self._new_cluster("cluster", {name: name for name in NODES}, PARTITIONS)
        self.standby = self._new_cluster("standby", {"n1": "standby"}, 1)
        self.certs = folder / "cluster" / "certs"
        self.archive = folder / "archive"
        self.token = ""
        """An admin's token, for the gateways."""
        self._services: dict[str, subprocess.Popen[bytes]] = {}

    def _new_cluster(self, name: str, nodes: dict[str, str], partitions: int) -> LocalCluster:
        return LocalCluster(
            len(nodes),
            partitions=partitions,
            data_dir=self.folder / name,
            secure=True,
            settings=self._settings,
            node_settings={
                node: {"metrics_listen": self._metrics_address(each)}
                for node, each in nodes.items()
            },
            ready_timeout_s=TIMEOUT_S,
        )

    def _metrics_address(self, name: str) -> str:
        return f"{HOST}:{self._metrics_ports[name]}"

    def tls_of(self, user: str | None) -> Tls:
        """Returns the files of a user of the cluster, or only the CA."""
        if user is None:
            return Tls(self.certs / "ca.pem")
        return Tls(self.certs / "ca.pem", self.certs / f"{user}.pem", self.certs / f"{user}.key")

    def client(self, user: str | None = "app", **options: object) -> AsyncClient:
        """Returns a new client of the cluster."""
        endpoints = [self.cluster.addresses[name] for name in NODES]
        return AsyncClient(endpoints, tls=self.tls_of(user), timeout_s=TIMEOUT_S, **options)

    async def start(self, stack: AsyncExitStack) -> None:
        """Starts everything, and lets `stack` stop it."""
        for cluster in (self.cluster, self.standby):
            stack.callback(cluster.kill_all)
            await asyncio.to_thread(cluster.up)
        create_certificates(self.certs, ["web"], USERS[1:])
        async with self.client("admin") as kv:
            users = UserManager(kv)
            for user in USERS[1:]:
                await users.add(user)
                await users.grant(user, "admin")
            self.token = await users.new_token("app")
        self._start_services(stack)
        await wait_until(self._have_services_started, "the services have started")

    def _start_services(self, stack: AsyncExitStack) -> None:
        for name, flags in self._service_flags().items():
            flags.append(f"--endpoints={self.cluster.endpoints}")
            flags.append(f"--metrics-listen={self._metrics_address(name)}")
            with self.log_of(name).open("wb") as log:
                process = subprocess.Popen([*_KVSTORE, name, *flags], stdout=log, stderr=log)
            self._services[name] = process
            stack.callback(process.wait)
            stack.callback(process.kill)

    def _service_flags(self) -> dict[str, list[str]]:
        gateway = [*tls_flags(self.tls_of(None)), f"--timeout={TIMEOUT_S}"]
        gateway += [f"--listen-tls-cert={self.certs}/web.pem"]
        gateway += [f"--listen-tls-key={self.certs}/web.key"]
        backup = ["--continuous", str(self.archive), f"--keep={self.keep_days}d"]
        return {
            "redis": [f"--listen={HOST}:{self.redis_port}", *gateway],
            "http": [f"--listen={HOST}:{self.http_port}", *gateway],
            "backup": [*backup, "--interval=500ms", *tls_flags(self.tls_of("backup"))],
            "mirror": ["--read-only", *self.mirror_flags()],
        }

    def mirror_flags(self) -> list[str]:
        """Returns the flags that name the standby, and the credentials for both clusters."""
        target = [f"--to={self.standby.endpoints}", *tls_flags(self.standby.tls, "--to-")]
        return ["--all", *target, *tls_flags(self.tls_of("mirror"))]

    def _have_services_started(self) -> bool:
        self.check_services()
        signs = ("the gateway serves", "the gateway serves", "backing up", "following")
        logs = [self.log_of(name).read_text() for name in SERVICES]
        return all(sign in log for sign, log in zip(signs, logs, strict=True))

    def check_services(self) -> None:
        """Asserts that no service has exited."""
        for name, process in self._services.items():
            assert process.poll() is None, f"{name} has exited: {self.log_of(name).read_text()}"

    def stop_service(self, name: str) -> None:
        """Stops a service for good, as its supervisor would."""
        process = self._services.pop(name)
        process.terminate()
        assert process.wait(TIMEOUT_S) == 0, self.log_of(name).read_text()

    def pids(self) -> dict[str, int]:
        """Returns the processes that run, by name."""
        nodes = {each.node_id: each.pid for each in self.cluster.status()}
        nodes["standby"] = self.standby.status()[0].pid
        services = {name: process.pid for name, process in self._services.items()}
        return {name: pid for name, pid in nodes.items() if pid} | services

    def log_of(self, name: str) -> Path:
        """Returns the log of a process."""
        if name in SERVICES:
            return self.folder / f"{name}.log"
        return self.standby.log_file("n1") if name == "standby" else self.cluster.log_file(name)

    def folder_of(self, name: str) -> Path | None:
        """Returns the folder to which a process writes, if any."""
        if name in SERVICES:
            return self.archive if name == "backup" else None
        return self.log_of(name).parent / "data"

    def metrics(self, name: str) -> dict[str, float]:
        """Returns the series of a process."""
        url = f"http://{self._metrics_address(name)}/metrics"
        with _OPENER.open(url, timeout=TIMEOUT_S) as page:
            lines = [line for line in page.read().decode().splitlines() if line[0] != "#"]
        return {series: float(value) for series, value in (each.rsplit(" ", 1) for each in lines)}
