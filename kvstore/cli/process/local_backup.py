"""Implements `kvstore local up --backup`, and the backup's row in `kvstore local status`."""

import time
from pathlib import Path
from shlex import quote
from typing import Final

from kvstore.cli.progress import status_updates
from kvstore.console.printing import print_message
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.datatools.archive.timeline import Period, Timeline
from kvstore.errors import Unavailable
from kvstore.local.cluster import LocalCluster
from kvstore.local.continuous_backup import LOG_FILE, backup_process, start_backup
from kvstore.local.processes import ProcessState, state_of, wait_until
from kvstore.local.state import archive_of, locked

_POLL_S: Final = 0.1
_START_S_MAX: Final = 120.0
_CURRENT_WITHIN_S: Final = 15.0


def start_local_backup(cluster: LocalCluster, *, is_default: bool) -> Path:
    """Starts the backup unless it runs, waits until it covers the present, and returns its
    directory. `is_default` says whether other commands find that directory by themselves."""
    folder, tls, began_s = cluster.data_dir, cluster.tls, time.time()
    files = {"tls-ca": tls.ca, "tls-cert": tls.cert, "tls-key": tls.key} if tls else {}
    flags = [f"--{name}={each}" for name, each in {"endpoints": cluster.endpoints, **files}.items()]
    with locked(folder):
        process = start_backup(folder, flags)
    with status_updates() as show:
        while _covered_until_s(folder) < began_s:
            show("waiting for the backup")
            if wait_until(process, ProcessState.DOWN, _POLL_S):
                raise Unavailable(f"the backup did not start: see {folder / LOG_FILE}")
            if time.time() > began_s + _START_S_MAX:
                raise Unavailable(
                    f"the backup runs, but has not caught up: see {folder / LOG_FILE}"
                )
    archive = archive_of(folder).absolute()
    print_message(f"backing up to {archive}, for kvstore history and kvstore undo")
    if not is_default:
        print_message(f"for other commands: export KVSTORE_BACKUP={quote(str(archive))}")
    return archive


def backup_row(folder: Path) -> tuple[str, str, bool, str, int | None] | None:
    """Returns the cells of the backup in `kvstore local status`, or None if it never ran."""
    if (process := backup_process(folder)) is None:
        return None
    state = state_of(process)
    is_up = state is not ProcessState.DOWN
    is_current = is_up and _covered_until_s(folder) > time.time() - _CURRENT_WITHIN_S
    return (
        "backup",
        state.value,
        is_current,
        str(archive_of(folder)),
        process.pid if is_up else None,
    )


def _covered_until_s(folder: Path) -> float:
    """Returns the newest Unix time that the backup can restore, or 0."""
    timeline = Timeline(DirectoryStore(archive_of(folder)))
    spans = timeline.spans(timeline.bases[-1:], sized_from=timeline.newest_number)
    return max((each.end_ms for each in spans if isinstance(each, Period)), default=0) / 1000
