"""A throttle takes CPU time from a process, and never leaves it paused."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from kvstore.errors import InvalidArgument
from kvstore.local.processes import ProcessState, send_signal, spawn, state_of, wait_until
from kvstore.proof.chaos.hosts.throttle import PERIOD_S, Throttle
from tests.support.linux import needs_proc
from tests.support.waiting import block_until

pytestmark = pytest.mark.process
OWNER = """
import sys
from kvstore.local.processes import ProcessIdentity
from kvstore.proof.chaos.hosts.throttle import Throttle
with Throttle(ProcessIdentity(int(sys.argv[1]), sys.argv[2]), 0.02):
    sys.stdin.read()
"""


def start(*argv):
    process = spawn(argv, os.environ, Path(os.devnull))
    yield process
    send_signal(process, signal.SIGKILL)
    wait_until(process, ProcessState.DOWN, 30)


@pytest.fixture
def idle():
    yield from start("/bin/sh", "-c", "exec sleep 600")


@pytest.fixture
def busy():
    yield from start(sys.executable, "-c", "for _ in range(10**10): pass")


def stays(process, state):
    """Returns whether the process is in `state` throughout several periods."""
    end_s = time.monotonic() + 4 * PERIOD_S
    while time.monotonic() < end_s:
        if state_of(process) is not state:
            return False
        time.sleep(PERIOD_S / 10)
    return True


def cpu_s(process):
    fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@needs_proc
def test_a_throttled_process_advances_with_a_small_share_of_a_core(busy):
    with Throttle(busy, 0.1):
        began_s, before_s = time.monotonic(), cpu_s(busy)
        block_until(lambda: cpu_s(busy) > before_s + 0.1)
        assert cpu_s(busy) - before_s < 0.4 * (time.monotonic() - began_s)
    assert stays(busy, ProcessState.RUNNING)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL], ids=lambda each: each.name)
def test_the_process_runs_again_after_the_owner_is_interrupted_or_killed(idle, number):
    command = [sys.executable, "-c", OWNER, str(idle.pid), idle.started]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL, start_new_session=True
    ) as owner:
        assert wait_until(idle, ProcessState.PAUSED, 60)
        os.killpg(owner.pid, number)
    block_until(lambda: stays(idle, ProcessState.RUNNING))


def test_the_process_runs_again_after_the_helper_is_killed(idle):
    with Throttle(idle, 0.02) as throttle:
        assert wait_until(idle, ProcessState.PAUSED, 60)
        throttle._helper.kill()
    assert stays(idle, ProcessState.RUNNING)


def test_a_process_that_was_paused_before_stays_paused(idle):
    send_signal(idle, signal.SIGSTOP)
    assert wait_until(idle, ProcessState.PAUSED, 60)
    with Throttle(idle, 0.5):
        assert stays(idle, ProcessState.PAUSED)
    assert stays(idle, ProcessState.PAUSED)


def test_the_helper_exits_with_the_process(idle):
    with Throttle(idle, 0.1) as throttle:
        send_signal(idle, signal.SIGKILL)
        assert wait_until(idle, ProcessState.DOWN, 60)
        assert throttle._helper.wait(60) == 0


@pytest.mark.parametrize("share", [0, 1, float("nan")])
def test_a_share_must_lie_between_0_and_1(idle, share):
    with pytest.raises(InvalidArgument, match="above 0 and below 1"):
        Throttle(idle, share)
