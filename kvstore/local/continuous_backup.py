"""The continuous backup of a local cluster. The caller holds the cluster's lock."""

import json
import signal
import sys
from dataclasses import asdict
from pathlib import Path
from typing import Final

from kvstore.durable import make_directory, write_durably
from kvstore.local.environment import client_environment
from kvstore.local.gateways import stop_process
from kvstore.local.processes import ProcessIdentity, ProcessState, spawn, state_of
from kvstore.local.state import BACKUP_FOLDER, archive_of

LOG_FILE: Final = f"{BACKUP_FOLDER}/backup.log"
_RECORD_FILE: Final = f"{BACKUP_FOLDER}/process.json"


def start_backup(cluster_folder: Path, flags: list[str]) -> ProcessIdentity:
    """Starts `kvstore backup --continuous` with `flags`, unless it is running."""
    process = backup_process(cluster_folder)
    if process is None or state_of(process) is ProcessState.DOWN:
        archive = str(archive_of(cluster_folder).absolute())
        command = [sys.executable, "-P", "-m", "kvstore", "backup", "--continuous", archive, *flags]
        make_directory(cluster_folder / BACKUP_FOLDER)
        process = spawn(command, client_environment(), cluster_folder / LOG_FILE)
        record = json.dumps(asdict(process)).encode()
        write_durably(cluster_folder / _RECORD_FILE, record, is_locked=True)
    return process


def stop_backup(cluster_folder: Path, signum: signal.Signals) -> None:
    """Signals the backup if it is running, and waits for its exit."""
    if (process := backup_process(cluster_folder)) is not None:
        stop_process(process, signum)


def backup_process(cluster_folder: Path) -> ProcessIdentity | None:
    """Returns the last process of the backup, or None if there never was one. Needs no lock."""
    try:
        return ProcessIdentity(**json.loads((cluster_folder / _RECORD_FILE).read_text()))
    except FileNotFoundError, ValueError:
        return None
