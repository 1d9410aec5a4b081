"""Runs system commands (`ip`, `iptables`, `docker`) and other blocking work."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from kvstore.errors import Unavailable

_TIMEOUT_S: Final = 20.0
_POLL_S: Final = 0.05
_REQUIRED_COMMANDS: Final = ("ip", "iptables", "iptables-restore")
_DEAD_STATES: Final = ("Z", "X")
"""The states of a dead process in /proc/PID/stat, after the command name in parentheses."""


async def in_thread[**P, T](work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Runs `work` in a thread and returns its result.

    Waits for `work` to finish even if the caller is cancelled, so that two actions on one cluster
    never overlap.
    """
    task = asyncio.ensure_future(asyncio.to_thread(work, *args, **kwargs))
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait((task,))
        raise


def run_command(
    command: Sequence[str],
    timeout_s: float,
    *,
    display_name: str,
    stdin: str | None = None,
    environment: Mapping[str, str] | None = None,
) -> str:
    """Runs `command` and returns its output.

    On a failure or timeout, raises Unavailable with `display_name` as the command's name and its
    last line of output. The command finishes even if the user presses Ctrl-C.
    """
    try:
        done = subprocess.run(  # noqa: S603 - no shell, and nothing of it comes from a network
            command,
            capture_output=True,
            check=False,
            env=environment,
            input=stdin,
            text=True,
            timeout=timeout_s,
            start_new_session=True,
        )
    except (OSError, subprocess.TimeoutExpired) as problem:
        raise Unavailable(f"{display_name} failed: {problem}") from problem
    if done.returncode != 0:
        raise Unavailable(f"{display_name} failed: {last_line(done.stderr.strip() or done.stdout)}")
    return done.stdout


def run_logged(
    command: Sequence[str],
    log: Path,
    timeout_s: float,
    *,
    display_name: str,
    environment: Mapping[str, str] | None = None,
    should_stop: Callable[[], bool] = bool,
) -> None:
    """Runs `command`, and appends its output to `log`. Raises Unavailable as `run_command` does.

    Kills the command and its children at the timeout, or once `should_stop` returns True.
    """
    deadline_s = time.monotonic() + timeout_s
    with (
        log.open("ab") as output,
        subprocess.Popen(  # noqa: S603 - no shell
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        ) as process,
    ):
        while process.poll() is None:
            if should_stop() or time.monotonic() > deadline_s:
                os.killpg(process.pid, signal.SIGKILL)
                why = "was interrupted" if should_stop() else f"took over {timeout_s:.0f} s"
                raise Unavailable(f"{display_name} {why}")
            time.sleep(_POLL_S)
    if process.returncode != 0:
        raise Unavailable(f"{display_name} failed: {last_line(log.read_text(errors='replace'))}")


def last_line(output: str) -> str:
    """Returns the last line of a command's output that is not blank."""
    return (output.strip() or "no output").splitlines()[-1]


def why_namespaces_unavailable() -> str | None:
    """Returns the reason why network namespaces are unavailable, or None."""
    if sys.platform != "linux":
        return "they exist only on Linux"
    if os.geteuid() != 0:
        return "only root may make them: run it as root"
    return why_missing(*_REQUIRED_COMMANDS)


def why_missing(*programs: str) -> str | None:
    """Returns a sentence that names the first of `programs` that is not installed, or None."""
    for name in programs:
        if shutil.which(name) is None:
            return f"there is no {name} command: install it"
    return None


def run(command: Sequence[str], stdin: str | None = None) -> str:
    """Runs `command` and returns its output. Raises Unavailable if it fails."""
    return run_command(
        command,
        _TIMEOUT_S,
        display_name=f"`{' '.join(command)}`",
        stdin=stdin,
    )


def run_ip(namespace: str | None, *lines: str) -> None:
    """Runs `ip` commands in `namespace`, or in this process's if it is None."""
    run(("ip", *(("-n", namespace) if namespace else ()), "-batch", "-"), "\n".join((*lines, "")))


def namespace_exec_prefix(namespace: str) -> tuple[str, ...]:
    """Returns the command prefix that execs a program in `namespace`, keeping the pid."""
    return (shutil.which("ip") or "ip", "netns", "exec", namespace)


def routes() -> list[dict[str, Any]]:
    """Returns this machine's IPv4 routes from all tables."""
    return _ip_json("-4", "route", "show", "table", "all")


def namespaces() -> list[str]:
    """Returns the names of all named network namespaces."""
    return [str(each["name"]) for each in _ip_json("netns", "list")]


def links() -> list[str]:
    """Returns the names of all links in this process's namespace."""
    return [str(each["ifname"]) for each in _ip_json("link", "show")]


def kill_all_in(namespace: str) -> None:
    """Sends SIGKILL to all processes in `namespace`."""
    for pid in run(("ip", "netns", "pids", namespace)).split():
        with suppress(ProcessLookupError):
            os.kill(int(pid), signal.SIGKILL)


def is_running(pid: int) -> bool:
    """Returns whether process `pid` exists and is not a zombie."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(errors="replace")
    except FileNotFoundError, ProcessLookupError:
        return False
    return stat.rpartition(")")[2].split()[0] not in _DEAD_STATES


def _ip_json(*words: str) -> list[dict[str, Any]]:
    """Returns the JSON objects that `ip -j` lists.

    Some versions of `ip` print nothing for an empty list, and `{}` for entries that they omit.
    """
    found = json.loads(run(("ip", "-j", *words)).strip() or "[]")
    return [each for each in found if each]
