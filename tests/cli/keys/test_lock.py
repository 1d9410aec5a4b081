"""`kvstore lock` runs a command under a lock, and stops the command if the lock is lost."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from kvstore import Client
from tests.client.background import BackgroundCluster

pytestmark = pytest.mark.process

Start = Callable[..., "subprocess.Popen[str]"]
SLEEP = ("sh", "-c", "echo started; sleep 600; echo finished")


@pytest.fixture
def kv(background: BackgroundCluster) -> Iterator[Client]:
    with Client(background.cluster.endpoints, timeout_s=60) as client:
        yield client


@pytest.fixture
def start(background: BackgroundCluster) -> Iterator[Start]:
    """Starts `kvstore lock job` with the given words."""

    def start(*words: str) -> subprocess.Popen[str]:
        options = "--timeout", "60", "--endpoints", ",".join(background.cluster.endpoints)
        process = subprocess.Popen(
            [sys.executable, "-m", "kvstore", "lock", "job", *options, *words],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        stack.enter_context(process)
        stack.callback(process.terminate)
        return process

    with ExitStack() as stack:
        yield start


def test_the_command_gets_its_arguments_and_the_token_and_sets_the_exit_code(
    start: Start, kv: Client
) -> None:
    script = 'echo "$KVSTORE_LOCK_NAME $KVSTORE_LOCK_TOKEN $*"; exit 42'
    process = start("--", "sh", "-c", script, "sh", "--help", "--", "--ttl")
    assert process.communicate(timeout=60) == ("job 1 --help -- --ttl\n", "")
    assert process.returncode == 42
    assert kv.lock("job").holder() is None


def test_a_taken_lock_is_waited_for_or_skipped(start: Start, kv: Client) -> None:
    with kv.lock("job", ttl=60, holder="host-a"):
        skipping, waiting = start("--no-wait", "echo", "ran"), start("echo", "ran")
        output, message = skipping.communicate(timeout=60)
        assert (output, skipping.returncode) == ("", 6)
        assert "held by" in message
        assert "host-a" in message
        assert "waiting" in waiting.stderr.readline()
    assert waiting.communicate(timeout=60) == ("ran\n", "")


def test_the_command_and_its_children_are_stopped_when_the_lock_is_lost(
    start: Start, kv: Client
) -> None:
    process = start("--ttl", "6s", "--", *SLEEP)
    assert process.stdout.readline() == "started\n"
    kv.delete("job")
    output, message = process.communicate(timeout=60)  # a living `sleep` would keep the pipes open
    assert (output, process.returncode) == ("", 4)
    assert "was lost" in message


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_ends_a_waiter_and_is_passed_on_by_the_holder(
    start: Start, kv: Client, number: int
) -> None:
    holder = start("--ttl", "60s", "--", *SLEEP)
    assert holder.stdout.readline() == "started\n"
    waiter = start("--ttl", "60s", "--", *SLEEP)
    assert f":{holder.pid}" in waiter.stderr.readline()
    for process in (waiter, holder):
        process.send_signal(number)
        assert process.communicate(timeout=60) == ("", "")
        assert process.returncode == 128 + number
    assert kv.lock("job").holder() is None


@pytest.mark.skipif(sys.platform != "linux", reason="needs PR_SET_PDEATHSIG")
def test_the_command_dies_with_kvstore(start: Start) -> None:
    process = start("--", "sh", "-c", "echo started; exec sleep 600")
    assert process.stdout.readline() == "started\n"
    process.kill()
    assert process.communicate(timeout=60) == ("", "")


def test_a_missing_program_is_a_usage_error(start: Start) -> None:
    process = start("--", "no-such-program")
    assert "no-such-program is not a program" in process.communicate(timeout=60)[1]
    assert process.returncode == 2
