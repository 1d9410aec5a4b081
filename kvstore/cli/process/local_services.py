"""Lets `kvstore local start`, `stop`, `kill` and `logs` act on the backup and the gateways."""

import signal
from pathlib import Path
from typing import Final

from kvstore.cli.process.local_backup import start_local_backup
from kvstore.console.printing import print_message
from kvstore.errors import ConfigurationError
from kvstore.local.cluster import LocalCluster
from kvstore.local.continuous_backup import stop_backup
from kvstore.local.gateways import GATEWAYS, REDIS
from kvstore.local.state import BACKUP_FOLDER, default_folder, local_command, locked

_SIGNALS: Final = {"stop": signal.SIGTERM, "kill": signal.SIGKILL}


class Service:
    """The process that `kvstore local status` lists as `backup`, `redis` or `http`."""

    def __init__(self, cluster: LocalCluster, name: str) -> None:
        self._cluster = cluster
        self._folder = cluster.data_dir
        self._name = name
        self._gateway = GATEWAYS.get(name)

    def start(self) -> None:
        """Starts the service unless it is running. The gateway gets the port of its last start."""
        if self._gateway is None:
            start_local_backup(self._cluster, is_default=self._folder == default_folder())
        elif status := self._gateway.status(self._folder):
            start = (
                self._cluster.start_redis if self._gateway is REDIS else self._cluster.start_http
            )
            url = start(int(status.address.rpartition(":")[2]))
            print_message(f"for {self._gateway.protocol} clients: {url}")
        else:
            raise self._never_started_error()

    def end(self, subcommand: str) -> None:
        """Carries out `stop` or `kill`. Raises ConfigurationError for another subcommand."""
        if subcommand not in _SIGNALS:
            raise ConfigurationError(
                f"{subcommand} works only on nodes: use stop or start for {self._name}"
            )
        with locked(self._folder):
            stop = self._gateway.stop if self._gateway else stop_backup
            stop(self._folder, _SIGNALS[subcommand])

    def log_file(self) -> Path:
        """Returns the path of the log. Raises ConfigurationError if the service never ran."""
        folder = self._folder / (self._gateway.folder if self._gateway else BACKUP_FOLDER)
        if (log := next(folder.glob("*.log"), None)) is None:
            raise self._never_started_error()
        return log

    def _never_started_error(self) -> ConfigurationError:
        command = local_command(f"up --{self._name}", self._folder)
        return ConfigurationError(f"{self._name} has never run in this cluster: run {command}")
