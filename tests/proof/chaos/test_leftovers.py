"""`kvstore chaos` leaves no process, mount, loop device or namespace, however it ends."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from kvstore.local import LocalCluster, ProcessState
from kvstore.proof.chaos import commands
from kvstore.proof.chaos.leftovers import Leftovers, removed_on_failure
from kvstore.proof.chaos.power import why_power_cannot_be_cut
from kvstore.proof.chaos.running_target import RunningTarget
from tests.support.linux import needs_proc
from tests.support.waiting import block_until

pytestmark = [
    pytest.mark.process,
    pytest.mark.timeout(300),
    needs_proc,
]
_WHY_NOT = why_power_cannot_be_cut() or commands.why_namespaces_unavailable()
needs_root = pytest.mark.skipif(_WHY_NOT is not None, reason=str(_WHY_NOT))


@contextmanager
def chaos(folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Runs chaos with all that it can leave behind, and with all its files in `folder`."""
    words = "--network namespaces --faults power-cut-all --nodes 1 --duration 600 --partitions 2"
    words += " --workload counter --rate 20 --report report"
    command = [sys.executable, "-m", "kvstore", "chaos", *words.split()]
    environment = os.environ | {"TMPDIR": str(folder)}
    with subprocess.Popen(command, cwd=folder, env=environment, stderr=subprocess.PIPE) as run:
        try:
            yield run
        finally:
            run.kill()


def read_until(run: subprocess.Popen[bytes], text: bytes) -> None:
    assert any(text in line for line in run.stderr or ())


def mounted_devices(folder: Path) -> list[str]:
    lines = Path("/proc/mounts").read_text().splitlines()
    return [line.split()[0] for line in lines if f" {folder}/" in line]


def processes_in(folder: Path) -> list[str]:
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            found += [process.name] if (process / "cwd").readlink() == folder else []
    return found


def assert_only_the_report_is_left(folder: Path, pid: int) -> None:
    # Loop devices clear themselves once no mount or process has them.
    assert not mounted_devices(folder)
    names = [*commands.namespaces(), *commands.links()]
    assert not [name for name in names if f"{name}-".startswith(f"kvchaos-{pid}-")]
    assert {path.name for path in folder.rglob("*") if path.is_dir()} <= {"report", "logs"}


@needs_root
@pytest.mark.parametrize("is_starting", [True, False])
def test_a_killed_run_leaves_nothing(tmp_path: Path, is_starting: bool) -> None:
    with chaos(tmp_path) as run:
        block_until(lambda: bool(mounted_devices(tmp_path)))
        if not is_starting:
            read_until(run, b"s left")
        assert processes_in(tmp_path)
    block_until(lambda: not processes_in(tmp_path))
    assert_only_the_report_is_left(tmp_path, run.pid)


@needs_root
def test_a_second_ctrl_c_cleans_up_before_the_command_exits(tmp_path: Path) -> None:
    with chaos(tmp_path) as run:
        read_until(run, b"power-cut-all")
        run.send_signal(signal.SIGINT)
        read_until(run, b"ending early")
        run.send_signal(signal.SIGINT)
        assert run.wait() == 130
    assert_only_the_report_is_left(tmp_path, run.pid)
    block_until(lambda: not processes_in(tmp_path))


def test_an_error_kills_only_the_processes_of_the_run() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as earlier:
        with suppress(OSError), removed_on_failure(Leftovers()):
            own = subprocess.Popen(["sleep", "60"], start_new_session=True)
            block_until(lambda: bool(Path(f"/proc/{own.pid}/environ").read_bytes()))
            raise OSError
        assert own.wait() == -signal.SIGKILL
        assert earlier.poll() is None


def test_the_users_own_nodes_are_resumed_and_never_killed(tmp_path: Path) -> None:
    with LocalCluster(1, partitions=1) as cluster:
        target = RunningTarget(cluster.endpoints, owned=True, data_dir=cluster.data_dir)
        with suppress(OSError), removed_on_failure(target.leftovers(tmp_path)):
            cluster.kill("n1")
            cluster.start("n1")
            cluster.pause("n1")
            raise OSError
        assert cluster.process_state("n1") is ProcessState.RUNNING
