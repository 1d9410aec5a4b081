"""`kvstore lock` runs a command under a lock, and stops the command if the lock is lost."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvstore import Client, Fence, Fenced
from kvstore.cli.keys.lock_supervisor import send_signal
from tests.client.background import BackgroundCluster

pytestmark = pytest.mark.process

Start = Callable[..., "subprocess.Popen[str]"]
SLEEP = ("sh", "-c", "echo started; sleep 600; echo finished")
SLOW_TO_STOP = """(trap 'echo stopping; read line; echo stopped; exit' TERM; echo started
while :; do sleep 0.1; done) 2>/dev/null; true"""
"""A script whose child goes on after SIGTERM, until it has read a line."""
SHOW_SIGNALS = """from signal import *
pthread_sigmask(SIG_BLOCK, {SIGINT, SIGTERM})
print("started")
while sigwait({SIGINT, SIGTERM}) == SIGINT: print("SIGINT")
print("SIGTERM")"""
IN_TERMINAL = """import os, sys
os.close(os.open(sys.argv[1], os.O_RDWR))
os.execv(sys.executable, [sys.executable, *sys.argv[2:]])"""
"""Runs Python with a controlling terminal that is not its standard input."""


@pytest.fixture
def kv(background: BackgroundCluster) -> Iterator[Client]:
    with Client(background.cluster.endpoints, timeout_s=60) as client:
        yield client


@pytest.fixture
def terminal() -> Iterator[tuple[int, str]]:
    """The keyboard of a new terminal, and the terminal's name."""
    keyboard, device = os.openpty()
    yield keyboard, os.ttyname(device)
    os.close(device)
    os.close(keyboard)


@pytest.fixture
def start(background: BackgroundCluster) -> Iterator[Start]:
    """Starts `kvstore lock job` with the given words."""

    def start(*words: str, tty: str = "", pass_fds: tuple[int, ...] = ()) -> subprocess.Popen[str]:
        python = (sys.executable, "-c", IN_TERMINAL, tty) if tty else (sys.executable,)
        options = "--timeout", "60", "--endpoints", ",".join(background.cluster.endpoints)
        process = subprocess.Popen(
            [*python, "-m", "kvstore", "lock", "job", *options, *words],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            pass_fds=pass_fds,
            start_new_session=True,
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


def test_both_fences_of_the_command_are_refused_after_later_holders(start, kv):
    script = 'echo "$KVSTORE_LOCK_FENCE $KVSTORE_LOCK_TOKEN"; read line'
    process = start("--", "sh", "-c", script)
    text, token = process.stdout.readline().split()
    fences = Fence.from_text(text), Fence(b"job", int(token))
    keys = [f"key/{number}" for number in range(8)]
    kv.put_many(dict.fromkeys(keys, "in time"), fence=fences[0])
    process.communicate("\n", timeout=60)
    with kv.lock("job"):
        pass
    for key in keys:
        with pytest.raises(Fenced):
            kv.put(key, "late", fence=fences[0])
    with pytest.raises(Fenced):
        kv.put("{job}key", "late", fence=fences[1])


def test_the_command_runs_although_a_program_has_used_a_higher_token(start, kv):
    kv.put("{job}key", "", fence=Fence(b"job", 1000))
    assert start("echo", "ran").communicate(timeout=60) == ("ran\n", "")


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


def test_a_loss_that_only_the_release_finds_gives_exit_code_4(start: Start, kv: Client) -> None:
    process = start("--ttl", "1h", "--", "sh", "-c", "echo started; read line")
    assert process.stdout.readline() == "started\n"
    kv.delete("job")
    assert "was lost" in process.communicate("\n", timeout=60)[1]
    assert process.returncode == 4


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


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize("in_terminal", [False, True])
@pytest.mark.parametrize("is_lost", [False, True])
def test_the_children_of_a_script_get_time_to_stop(
    start: Start, kv: Client, terminal: tuple[int, str], in_terminal: bool, is_lost: bool
) -> None:
    process = start("--ttl", "6s", "--", "sh", "-c", SLOW_TO_STOP, tty=terminal[1] * in_terminal)
    assert process.stdout.readline() == "started\n"
    if is_lost:
        kv.delete("job")
    else:
        process.terminate()
    assert process.stdout.readline() == "stopping\n"
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(0.3)
    assert kv.exists("job") != is_lost
    assert process.communicate("\n", timeout=60)[0] == "stopped\n"
    assert process.returncode == (4 if is_lost else 128 + signal.SIGTERM)


def test_a_child_that_ignores_sigterm_is_killed_when_the_lock_is_lost(
    start: Start, kv: Client
) -> None:
    process = start("--ttl", "6s", "--", "sh", "-c", "(trap '' TERM; echo started; sleep 600); :")
    assert process.stdout.readline() == "started\n"
    kv.delete("job")
    assert (process.communicate(timeout=60)[0], process.returncode) == ("", 4)


@pytest.mark.skipif(sys.platform != "linux", reason="opening a terminal must attach to it")
def test_the_command_can_ask_for_a_password_while_its_input_is_a_pipe(
    start: Start, terminal: tuple[int, str]
) -> None:
    keyboard, name = terminal
    process = start("--", "sh", "-c", "read word </dev/tty; echo $word", tty=name)
    os.write(keyboard, b"secret\n")
    assert process.communicate(timeout=60) == ("secret\n", "")


@pytest.mark.skipif(sys.platform != "linux", reason="opening a terminal must attach to it")
def test_in_a_terminal_the_command_gets_each_sigint_once(
    start: Start, terminal: tuple[int, str]
) -> None:
    keyboard, name = terminal
    process = start("--", sys.executable, "-uc", SHOW_SIGNALS, tty=name)
    assert process.stdout.readline() == "started\n"
    process.send_signal(signal.SIGINT)
    assert process.stdout.readline() == "SIGINT\n"
    os.write(keyboard, b"\x03")
    assert process.stdout.readline() == "SIGINT\n"
    process.terminate()
    assert process.communicate(timeout=60) == ("SIGTERM\n", "")


def test_a_script_without_a_shebang_runs_in_the_shell(start: Start, tmp_path: Path) -> None:
    script = tmp_path / "report"
    script.write_text('echo "$1"; exit 42')
    script.chmod(0o755)
    process = start("--", str(script), "two words")
    assert process.communicate(timeout=60) == ("two words\n", "")
    assert process.returncode == 42


def test_the_command_inherits_open_files(start: Start) -> None:
    reader, writer = os.pipe()
    process = start("--", "cat", f"/dev/fd/{reader}", pass_fds=(reader,))
    os.write(writer, b"input")
    os.close(writer)
    os.close(reader)
    assert process.communicate(timeout=60) == ("input", "")


def test_the_command_and_its_children_die_with_kvstore(start: Start) -> None:
    process = start("--", "sh", "-c", "sleep 1; (echo started; sleep 600); true")
    assert process.stdout.readline() == "started\n"
    process.kill()
    assert process.communicate(timeout=60) == ("", "")


def test_the_children_die_if_kvstore_and_its_supervisor_are_both_killed(start: Start) -> None:
    process = start("--", "sh", "-c", "sleep 100 & echo $PPID; wait")
    supervisor = int(process.stdout.readline())
    process.send_signal(signal.SIGSTOP)  # neither may react to the other's death
    os.kill(supervisor, signal.SIGKILL)
    process.kill()
    assert process.communicate(timeout=60) == ("", "")  # a living `sleep` would keep the pipes open


def test_a_script_is_signalled_before_its_children(monkeypatch: pytest.MonkeyPatch) -> None:
    targets: list[int] = []
    monkeypatch.setattr(os, "kill", lambda target, number: number and targets.append(target))
    send_signal({103: 50, 104: 104, 105: 104, 106: 50}, signal.SIGTERM)
    assert targets == [103, -104, 106]


def test_a_missing_program_is_a_usage_error(start: Start) -> None:
    process = start("--", "no-such-program")
    assert "no-such-program is not a program" in process.communicate(timeout=60)[1]
    assert process.returncode == 2


def test_a_line_for_a_shell_gets_advice(at_cluster) -> None:
    refused = at_cluster("lock", "cli-line", "echo a | cat")
    assert refused.code == 2
    assert refused.err.endswith("write -- sh -c 'echo a | cat'\n")


def test_an_empty_name_is_a_usage_error(at_cluster) -> None:
    refused = at_cluster("lock", "", "--", "true")
    assert (refused.code, "NAME is empty" in refused.err) == (2, True)


ESCAPES = {
    "timeout": 'timeout 1h sh -c "$0"; true',
    "session": 'setsid -w sh -c "$0"; true',
    "daemon": '(env -i setsid sh -c "$0" &); sleep 600',
}
"""Scripts that run their first argument outside their process group."""
needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and a subreaper")


@needs_linux
@pytest.mark.parametrize(
    ("escape", "event", "in_terminal"),
    [
        ("timeout", "lost", False),
        ("timeout", "SIGTERM", True),
        ("timeout", "SIGKILL", False),
        ("session", "SIGHUP", False),
        ("session", "group killed", True),
        ("daemon", "SIGTERM", False),
        ("daemon", "SIGKILL", True),
        ("daemon", "supervisor killed", False),
    ],
)
def test_a_descendant_in_another_process_group_is_stopped(
    start: Start, kv: Client, terminal: tuple[int, str], escape: str, event: str, in_terminal: bool
) -> None:
    if event == "SIGHUP" and signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        pytest.skip("under nohup, the command rightly ignores SIGHUP")
    script = f"echo $PPID; {ESCAPES[escape]}"
    words = "--ttl", "6s", "--", "sh", "-c", script, "echo started; exec sleep 100"
    process = start(*words, tty=terminal[1] * in_terminal)
    supervisor = int(process.stdout.readline())
    assert process.stdout.readline() == "started\n"
    if event == "lost":
        kv.delete("job")
    elif event == "group killed":
        os.killpg(process.pid, signal.SIGKILL)
    elif event == "supervisor killed":
        os.kill(supervisor, signal.SIGKILL)
    else:
        process.send_signal(signal.Signals[event])
    assert process.communicate(timeout=60)[0] == ""  # a living `sleep` would keep the pipes open
    assert process.returncode != 0


@needs_linux
def test_ctrl_c_reaches_a_descendant_in_another_process_group_once(
    start: Start, terminal: tuple[int, str]
) -> None:
    keyboard, name = terminal
    process = start("--", "setsid", "-fw", sys.executable, "-uc", SHOW_SIGNALS, tty=name)
    assert process.stdout.readline() == "started\n"
    os.write(keyboard, b"\x03")
    assert process.stdout.readline() == "SIGINT\n"
    process.terminate()
    assert process.communicate(timeout=60)[0] == "SIGTERM\n"


@needs_linux
def test_a_background_process_that_ignores_sigint_gets_sigterm(start: Start) -> None:
    process = start("--", "sh", "-c", "(echo started; exec sleep 100) & wait")
    assert process.stdout.readline() == "started\n"
    process.send_signal(signal.SIGINT)
    assert (process.communicate(timeout=60)[0], process.returncode) == ("", 130)


@needs_linux
def test_the_lock_is_held_until_background_processes_have_exited(start: Start, kv: Client) -> None:
    process = start("--", "sh", "-c", "exec 3<&0; setsid cat <&3 & echo $!; exit 9")
    pid = process.stdout.readline()
    assert process.stderr.readline().endswith(f"waiting for the processes that it started: {pid}")
    assert kv.exists("job")
    assert (process.communicate("late", timeout=60)[0], process.returncode) == ("late", 9)
    assert not kv.exists("job")


def test_the_exit_code_survives_a_parent_that_ignores_sigchld(
    background: BackgroundCluster,
) -> None:
    ignoring = "import os, signal, sys; signal.signal(signal.SIGCHLD, signal.SIG_IGN)"
    python = sys.executable, "-c", f"{ignoring}; os.execv(sys.executable, sys.argv[1:])"
    options = "--timeout", "60", "--endpoints", background.cluster.endpoints[0]
    words = sys.executable, "-m", "kvstore", "lock", "job", *options, "--", "sh", "-c", "exit 9"
    assert subprocess.run([*python, *words], timeout=60, check=False).returncode == 9


def test_a_script_whose_interpreter_is_missing_is_a_usage_error(
    start: Start, tmp_path: Path
) -> None:
    script = tmp_path / "report"
    script.write_text("#!/no/such/interpreter\n")
    script.chmod(0o755)
    process = start("--", str(script))
    assert process.communicate(timeout=60)[1] == f"kvstore: {script}: No such file or directory\n"
    assert process.returncode == 2
