"""Runs `kvstore` commands as processes, forked from one that has imported their modules."""

import gc
import multiprocessing
import os
import shlex
import signal
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from kvstore.cli.main import main

TIMEOUT_S = 180
"""The time for any one step, which only a very busy machine needs."""

_FORKS = multiprocessing.get_context("forkserver")
_FORKS.set_forkserver_preload(
    [
        "pytest",  # each process imports the main module again
        "uvloop",
        "kvstore.cli.run",
        "kvstore.cli.admin.recover",
        "kvstore.cli.backups.backup_jobs",
        "kvstore.cli.backups.restore_jobs",
        "kvstore.cli.standby.mirror_jobs",
        "kvstore.cli.standby.switch_jobs",
        "kvstore.cli.admin.users",
        "kvstore.cli.admin.cluster",
        "kvstore.server.node.certificate_watch",
        "kvstore.server.node.process",
        "kvstore.server.storage.engine.read_only",
        "kvstore.cli.history.listing",
        "kvstore.cli.process.redis_process",
        "kvstore.client.admin.recovery.steps",
        "kvstore.datatools.archive.recorder",
        "kvstore.datatools.history.undo",
    ]
)


def _become_command(
    words: Sequence[str], variables: Mapping[str, str], stem: Path, python: str
) -> None:
    gc.freeze()  # a collection would copy all inherited memory
    os.chdir(stem.parent.parent)
    for name in [each for each in os.environ if each.startswith("KVSTORE_")]:
        del os.environ[name]
    os.environ.update(variables)
    for number, suffix in ((1, ".out"), (2, ".err")):
        os.dup2(os.open(stem.with_suffix(suffix), os.O_WRONLY | os.O_APPEND), number)
    if python:
        os.execv(python, [python, "-P", "-m", "kvstore", *words])
    sys.argv = ["kvstore", *words]
    sys.exit(main())


class Job:
    """A command that runs, or has run."""

    def __init__(self, line: str, variables: Mapping[str, str], stem: Path, python: str) -> None:
        self.line, self._stem = line, stem
        for suffix in (".out", ".err"):
            stem.with_suffix(suffix).touch()
        arguments = shlex.split(line), variables, stem, python
        self._process = _FORKS.Process(target=_become_command, args=arguments, daemon=True)
        self._process.start()

    def __str__(self) -> str:
        return f"$ kvstore {self.line}\n{self.output}[exit code {self.code}]"

    @property
    def code(self) -> int | None:
        """The exit code, or None while the command runs."""
        return self._process.exitcode

    @property
    def out(self) -> str:
        """The standard output so far."""
        return self._stem.with_suffix(".out").read_text(errors="replace")

    @property
    def output(self) -> str:
        """The messages and the standard output so far."""
        return self._stem.with_suffix(".err").read_text(errors="replace") + self.out

    def has_ended(self, within_s: float = 0) -> bool:
        self._process.join(within_s)
        return self.code is not None

    def wait(self) -> Job:
        assert self.has_ended(TIMEOUT_S), self
        return self

    def succeed(self) -> Job:
        assert self.wait().code == 0, self
        return self

    def send(self, signum: signal.Signals) -> None:
        if self.code is None and self._process.pid:
            with suppress(ProcessLookupError):
                os.kill(self._process.pid, signum)

    def stop(self, signum: signal.Signals = signal.SIGTERM) -> None:
        self.send(signum)
        self.wait()


class Shell:
    """The operator's shell, in `folder`. Its user is `ada`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.jobs: list[Job] = []
        (folder / "output").mkdir()

    def start(self, line: str, *, token_file: str = "ada.token", python: str = "") -> Job:
        """Starts `kvstore LINE`, of the release that is installed for `python` if that is given."""
        variables = {
            "KVSTORE_TOKEN_FILE": token_file,
            "KVSTORE_TIMEOUT": "60",
            "TMPDIR": str(self.folder),
        }
        stem = self.folder / "output" / f"{len(self.jobs):03d}-{line.split(maxsplit=1)[0]}"
        self.jobs.append(Job(line, variables, stem, python))
        return self.jobs[-1]

    def run(self, line: str, *, token_file: str = "ada.token") -> Job:
        """Runs `kvstore LINE`, which must succeed."""
        return self.start(line, token_file=token_file).succeed()

    def close(self) -> None:
        """Kills the commands that still run, and prints all for the report of a failure."""
        for job in self.jobs:
            job.stop(signal.SIGKILL)
            sys.stdout.write(f"{str(job)[:3000]}\n")
