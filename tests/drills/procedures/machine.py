"""A machine that runs one node, as the systemd unit does."""

import json
import shutil
import signal
import tomllib
from pathlib import Path

from tests.drills.commands import TIMEOUT_S, Job, Shell
from tests.support.waiting import block_until

_SHIPPED = Path(__file__).parents[3] / "deploy/systemd/kvstore.toml"
_RESTARTED_CODE = 3


class Machine:
    """A folder with a node's settings, certificates and data, and the node's service."""

    def __init__(self, shell: Shell, folder: Path, python: str, **settings: object) -> None:
        self._shell = shell
        self.folder = folder
        self.python = python
        """The interpreter of the installed release, or "" for this checkout."""
        self.settings = tomllib.loads(_SHIPPED.read_text()) | settings
        del self.settings["metrics_listen"]  # all machines share one host
        for name in ("tls_ca", "tls_cert", "tls_key", "auth"):
            del self.settings[name]  # a procedure turns these on in the running cluster
        self.job: Job | None = None
        folder.mkdir()

    @property
    def name(self) -> str:
        return self.settings["node_id"]

    @property
    def address(self) -> str:
        return self.settings["listen"]

    @property
    def data(self) -> Path:
        return self.folder / "data"

    @property
    def is_running(self) -> bool:
        return self.job is not None and self.job.code is None

    def install_certificate(self, certs: Path, name: str) -> None:
        for source, target in ((f"{name}.pem", "node.pem"), (f"{name}.key", "node.key")):
            shutil.copy(certs / source, self.folder / target)
        files = certs / "ca.pem", self.folder / "node.pem", self.folder / "node.key"
        self.settings |= zip(("tls_ca", "tls_cert", "tls_key"), map(str, files), strict=True)

    def edit_initial_node(self) -> None:
        """Gives the node its own address in `initial_nodes`, if it is an initial node."""
        nodes = dict(each.split("=") for each in self.settings["initial_nodes"].split(","))
        if self.name in nodes:
            nodes[self.name] = self.address
        self.settings["initial_nodes"] = ",".join(f"{name}={at}" for name, at in nodes.items())

    def launch(self) -> Job:
        """Runs the node's command, and returns at once."""
        file = self.folder / "kvstore.toml"
        file.write_text("".join(f"{k} = {json.dumps(v)}\n" for k, v in self.settings.items()))
        line = f"serve --config {file} --data-dir {self.data}"
        return self._shell.start(line, token_file="", python=self.python)

    def start(self) -> None:
        if not self.is_running:
            self.job = self.launch()

    def stop(self) -> None:
        if self.job is not None:
            self.job.stop()

    def kill(self) -> None:
        if self.job is not None:
            self.job.stop(signal.SIGKILL)

    def wait_for_log(self, words: str) -> None:
        """Waits until the node's log has `words`. The node must not exit for good meanwhile."""

        def has_logged() -> bool:
            code = self.job.code
            if words in self.job.output:
                return True
            assert code in (None, _RESTARTED_CODE), self.job
            self.start()
            return False

        block_until(has_logged, f"{self.name} logs {words!r}", within_s=TIMEOUT_S)

    def wait_for_exit(self, advice: str) -> None:
        """Waits until the node exits for good, and requires `advice` in its last words."""
        while self.job.wait().code == _RESTARTED_CODE:
            self.start()
        assert self.job.code == 2, self.job
        assert advice in " ".join(self.job.output.splitlines()[-3:]), self.job
