"""Types the console blocks of a page into bash, on one machine that stands for several.

Commands run as the page has them, except for what names other machines: `10.0.X.Y:7001` becomes a
port of 127.0.0.1, and each node gets its own `/etc/kvstore` and `/var/lib/kvstore`. `kvstore serve`
runs in the background, and `systemctl` stops and starts it.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from textwrap import dedent
from typing import Final

from kvstore.local import launch
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.local.processes import ProcessIdentity, ProcessState, send_signal, wait_until
from tests.support.warm_commands import warm_path

ROOT: Final = Path(__file__).parents[2]
_ADDRESS: Final = re.compile(r"\b10\.0\.\d\.\d:7001")
_ADDRESSES_MAX: Final = 8
_TIMEOUT_S: Final = 120
_STAND_INS: Final = """
scp() { local to="${*: -1}"; mkdir -p "${to/:/}" && cp "${@:1:$#-1}" "${to/:/}"; }
make() { grep -q "^$1:" "$CHECKOUT/Makefile" && mkdir -p dist && touch dist/kvstore.whl; }
/opt/kvstore/bin/pip() { test "$1" = install && test -f "$2"; }
systemctl() { test "$1" = try-restart && compgen -G "$CHECKOUT/deploy/systemd/$2"; }
set -o pipefail
"""
"""`scp FILE n1:/etc` copies to the folder n1/etc. `pip` accepts only the wheel of `make`."""


class Operator:
    """Runs the console blocks of one page, as an operator would."""

    def __init__(self, page: str, folder: Path) -> None:
        self.folder = folder
        self.unread = _blocks_of((ROOT / "docs" / page).read_text())
        """The console blocks that have not run yet, by the heading above them."""
        self._ports = free_ports(HOST, _ADDRESSES_MAX)
        self._addresses: dict[str, str] = {}
        self._command_lines: dict[str, str] = {}
        self._processes: dict[str, ProcessIdentity] = {}
        self._node = ""
        """The node on whose machine commands currently run."""
        inherited = {name: value for name, value in os.environ.items() if "KVSTORE_" not in name}
        self._node_environment = inherited
        self._environment = inherited | {
            "PATH": warm_path(),
            "CHECKOUT": str(ROOT),
            "KVSTORE_TIMEOUT": "60",
        }

    def read(self, page: str) -> None:
        """Adds the blocks of another page."""
        self.unread |= _blocks_of((ROOT / "docs" / page).read_text())

    def follow(self, heading: str, *, exit_code: int = 0) -> None:
        """Runs the next block under `heading`, and compares what it prints with the page."""
        for command, shown in commands_in(self.unread[heading].pop(0)):
            if command.startswith("grpcurl") and not shutil.which("grpcurl"):
                continue
            printed = self.type(command, exit_code=exit_code)
            assert not shown or _matches(self._local(shown), printed), f"{command}\n{printed}"
        if not self.unread[heading]:
            del self.unread[heading]

    def type(self, command: str, *, exit_code: int = 0) -> str:
        """Runs one command, and returns what it printed. Variables persist for the next one."""
        if on := re.search(r"(?:# on|--node-id) (n\d)", command):
            self._node = on[1]
        if command.startswith("systemctl stop kvstore"):
            return self.stop(self._node)
        if command.startswith("systemctl start kvstore"):
            return self.restart(self._node)
        if command.startswith("kvstore serve"):
            self._command_lines[self._node] = command
            return self.restart(self._node)
        script = f"{_STAND_INS}\nset -a\n{self._local(command)}\ncode=$?; env -0 > .env; exit $code"
        finished = subprocess.run(
            ["bash", "-c", script],
            cwd=self.folder,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            timeout=_TIMEOUT_S,
            check=False,
        )
        assert finished.returncode == exit_code, f"{command}\n{finished.stdout}"
        variables = (self.folder / ".env").read_text().split("\0")[:-1]
        self._environment = dict(each.split("=", 1) for each in variables)
        return finished.stdout

    def start_like(self, other: str, node: str) -> None:
        """Starts `node` with the command of `other`, a step that pages leave to their readers."""
        command = self._command_lines[other]
        command = re.sub(rf"(?<=--node-id ){other}|(?<=kvstore/){other}", node, command)
        self.type(re.sub(r"(?<=--listen 10\.0\.0\.)\d", node[1:], command))

    def restart(self, node: str, more: str = "") -> str:
        """Starts a node with its last command and `more`; returns its log once it serves."""
        self.stop(node)
        self._command_lines[node] += f" {more}"
        home, log = self.folder / node, self.folder / f"{node}.log"
        (home / "etc/kvstore").mkdir(parents=True, exist_ok=True)
        (home / "etc/kvstore/security.toml").write_text("allow_anonymous = true\n")
        log.unlink(missing_ok=True)
        command = re.sub(r"(?= /(etc|var/lib)/kvstore) ", f" {home}", self._command_lines[node])
        argv = [sys.executable, "-P", "-m", *shlex.split(self._local(command))]
        process = self._processes[node] = launch.spawn(argv, self._node_environment, log)
        deadline_s = time.monotonic() + _TIMEOUT_S
        while not log.exists() or "event=serving" not in log.read_text():
            has_ended = wait_until(process, ProcessState.DOWN, 0.05)
            assert not has_ended, log.read_text()
            assert time.monotonic() < deadline_s, log.read_text()
        return log.read_text()

    def stop(self, node: str, how: signal.Signals = signal.SIGTERM) -> str:
        """Stops a node if it is running. Like systemctl, it prints nothing."""
        if process := self._processes.pop(node, None):
            send_signal(process, how)
            assert wait_until(process, ProcessState.DOWN, _TIMEOUT_S)
        return ""

    def serve_securely(self, node: str, address: str, certs: str, partitions: int = 2) -> None:
        """Starts a cluster of one node that requires users, with the certificates in `certs`."""
        files = self.folder / certs
        if not files.exists():
            self.type(f"kvstore certs create {certs} --nodes {node}")
        self.type(
            f"kvstore serve --node-id {node} --listen {address} --data-dir /var/lib/kvstore"
            f" --initial-nodes {node}={address} --partitions {partitions} --auth on"
            f" --tls-ca {files}/ca.pem --tls-cert {files}/{node}.pem --tls-key {files}/{node}.key"
        )

    def add_admin(self, node: str, address: str, certs: str) -> None:
        """Gives such a cluster the admin `ada`, whose login token goes into `ada.token`."""
        at = f"--endpoints {address} --tls-ca {certs}/ca.pem"
        at += f" --tls-cert {certs}/{node}.pem --tls-key {certs}/{node}.key"
        script = r"role set root --read-all --write-all --admin\nuser add ada\nuser grant ada root"
        self.type(f'printf "{script}\\n" | kvstore shell {at}')
        self.type(f"kvstore user token ada {at} > ada.token")

    def wait_until_healthy(self) -> None:
        self.type("until kvstore status | grep ': healthy'; do sleep 0.2; done")

    def close(self) -> None:
        for node in list(self._processes):
            self.stop(node, signal.SIGKILL)

    def _local(self, text: str) -> str:
        """`text` with ports of this machine in place of the page's addresses."""

        def local(found: re.Match[str]) -> str:
            port = self._ports[len(self._addresses)]
            return self._addresses.setdefault(found[0], f"{HOST}:{port}")

        text = _ADDRESS.sub(local, text)
        assert "10.0." not in text, "a command must not leave this machine"
        return text


def _blocks_of(page: str) -> dict[str, list[str]]:
    blocks: dict[str, list[str]] = {}
    heading = ""
    for title, block in re.findall(r"^#+ (.*?)$|^ *```console\n(.*?)^ *```", page, re.M | re.S):
        heading = title or heading
        if block:
            blocks.setdefault(heading, []).append(dedent(block))
    return blocks


def commands_in(block: str) -> Iterator[tuple[str, str]]:
    """Each command, and the output that the page shows for it."""
    for part in re.split(r"^\$ ", block.replace("\\\n", ""), flags=re.MULTILINE)[1:]:
        command, _, shown = part.partition("\n")
        yield command, shown.strip()


def _matches(shown: str, printed: str) -> bool:
    """Whether all words that the page shows were printed, in order. Numbers and ids may differ,
    and … stands for any text."""
    words = re.findall(r"[^\s…─]+", shown)
    patterns = [re.sub(r"\b(\d+|[0-9a-f]{32})(?=s?\b)", r"\\w+", re.escape(each)) for each in words]
    position = 0
    for pattern in patterns:
        found = re.compile(pattern).search(printed, position)
        if found is None:
            return False
        position = found.end()
    return True
