"""Waits until nodes of a local cluster serve or have caught up, and reports nodes that fail."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kvstore.errors import Unavailable
from kvstore.local.certs import optional_tls_of
from kvstore.local.health import HealthProbe
from kvstore.local.launch import read_log
from kvstore.local.processes import ProcessState, describe_exit
from kvstore.local.state import DATA_FOLDER, LocalClusterState, LocalNode, local_command

if TYPE_CHECKING:
    from kvstore.security.tls import Tls

_POLL_S: Final = 0.05
_LOG_LINES_SHOWN: Final = 8
_REASON: Final = re.compile(r"""\breason"?[=:] ?"((?:[^"\\]|\\.)*)\"""")
"""Matches the `reason` field in a node's log line, in text or JSON format."""
_JOIN_ADVICE: Final = re.compile(r"[.:] [^.:]*--join.*")
"""Matches the end of a reason, from the sentence that names --join."""
_FIRST_RESPONSE_TIMEOUT_S: Final = 5.0
"""A node that cannot start because of its settings or data exits within this time."""

Progress = Callable[[str], None]


def wait_serving(
    folder: Path,
    state: LocalClusterState,
    node_ids: Sequence[str],
    timeout_s: float,
    progress: Progress | None,
) -> None:
    """Waits until these nodes serve. Raises Unavailable on timeout, or if one is down."""
    deadline_s = time.monotonic() + timeout_s
    nodes = [state.nodes[node_id] for node_id in node_ids]
    probe = HealthProbe(optional_tls_of(state))
    while waiting := [node for node in nodes if not probe.is_serving(node.address)]:
        for node in nodes:
            _require_running(folder, node)
        names = ", ".join(node.node_id for node in waiting)
        if time.monotonic() > deadline_s:
            idle = ", ".join(node.node_id for node in state.nodes.values() if not _is_running(node))
            meanwhile = f" while {idle} did not run" if idle else ""
            raise Unavailable(
                f"{names} did not serve within {timeout_s:.0f} s{meanwhile}; see the logs in"
                f" {folder}"
            )
        if progress is not None:
            progress(f"waiting until {names} serve{'' if ',' in names else 's'}")
        time.sleep(_POLL_S)


def wait_responding(folder: Path, state: LocalClusterState, node: LocalNode) -> None:
    """Waits until `node` responds, even if it does not serve. Raises Unavailable if it exits."""
    deadline_s = time.monotonic() + _FIRST_RESPONSE_TIMEOUT_S
    probe = HealthProbe(optional_tls_of(state))
    while probe.check(node.address) is None and time.monotonic() < deadline_s:
        _require_running(folder, node)
        time.sleep(_POLL_S)


def lacks_majority(state: LocalClusterState, isolated: Collection[str]) -> bool:
    """Returns whether too few nodes are reachable to elect a leader of the meta group."""
    connected = (node for name, node in state.nodes.items() if name not in isolated)
    return 2 * sum(map(_is_running, connected)) <= len(state.nodes)


def _is_running(node: LocalNode) -> bool:
    return node.state is ProcessState.RUNNING


def _require_running(folder: Path, node: LocalNode) -> None:
    """Raises Unavailable if the node is paused or down; if down, with the end of its log."""
    match node.state:
        case ProcessState.DOWN:
            last = read_log(folder, node.node_id, _LOG_LINES_SHOWN).rstrip()
            how = "it never ran" if node.process is None else describe_exit(node.process)
            reason = _with_local_advice(_exit_reason(last), folder, node.node_id)
            raise Unavailable(
                f"{node.node_id} is down ({how}): {reason}\nits log ends with:\n{last}"
            )
        case ProcessState.PAUSED:
            raise Unavailable(f"{node.node_id} is paused: resume it first")


def _exit_reason(log: str) -> str:
    """Returns why the node exited, from the last line of its log."""
    last = log.rpartition("\n")[2]
    found = _REASON.search(last)
    return found[1] if found else last.removeprefix("kvstore: ") or "its log is empty"


def _with_local_advice(reason: str, folder: Path, name: str) -> str:
    """Replaces a node's advice to use --join, which only `kvstore serve` takes."""
    finding = _JOIN_ADVICE.sub("", reason)
    if finding == reason:
        return reason
    rejoin, remove, add = (
        local_command(words, folder)
        for words in (f"start {name} --rejoin", f"remove {name}", "add")
    )
    return (
        f"{finding}. If the cluster still lists {name}, move {folder / name / DATA_FOLDER} away,"
        f" and run `{rejoin}`. Otherwise `{remove}` deletes its data, and `{add}` adds a new node"
    )


def wait_caught_up(
    endpoints: str,
    node_id: str,
    timeout_s: float,
    progress: Callable[[str], None] | None = None,
    tls: Tls | None = None,
) -> None:
    """Waits until `node_id` has applied all log entries that were committed when this call began.

    Later writes do not prolong the wait. Raises Unavailable when time runs out.
    """
    from kvstore.client.admin.catching_up import entries_behind  # noqa: PLC0415 - slow to load
    from kvstore.client.sync.sync_client import Client  # noqa: PLC0415 - slow to load

    deadline_s = time.monotonic() + timeout_s
    targets: dict[int, int] = {}
    with Client(endpoints, timeout_s=timeout_s, tls=tls) as client:
        while behind := entries_behind(client.status(), node_id, targets):
            if time.monotonic() > deadline_s:
                raise Unavailable(
                    f"{node_id} did not catch up within {timeout_s:.0f} s; {behind} entries behind"
                )
            if progress is not None:
                progress(f"waiting until {node_id} catches up: {behind} entries")
            time.sleep(_POLL_S)
