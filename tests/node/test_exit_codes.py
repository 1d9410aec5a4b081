"""A node's exit code tells its supervisor whether a restart can help."""

import errno
import os

import pytest

from kvstore.cli.exits import exit_code_of
from kvstore.cluster.errors import InvariantViolation
from kvstore.errors import CannotStartYet, ConfigurationError, IncarnationEnded, ResourceExhausted
from kvstore.server.node.lifecycle import exit_error
from kvstore.server.node.local_member import ReplicaReplaced
from kvstore.server.node.settings.settings_sources import load_settings
from kvstore.server.storage.engine.rocks_errors import opening_error


def os_error(number):
    return OSError(number, os.strerror(number), "/data/log")


@pytest.mark.parametrize(
    ("problem", "code", "with_auto_join"),
    [
        (ConfigurationError("a wrong flag"), 2, 2),
        (IncarnationEnded("lost data"), 2, 2),
        (os_error(errno.EACCES), 2, 2),
        (opening_error("/data/engine", os_error(errno.EACCES)), 2, 2),
        (ReplicaReplaced("outdated data"), 2, 3),
        (CannotStartYet("a busy port"), 3, 3),
        (ResourceExhausted("a full disk"), 3, 3),
        (os_error(errno.ENOSPC), 3, 3),
        (os_error(errno.EMFILE), 3, 3),
        (opening_error("/data/engine", os_error(errno.ENOSPC)), 3, 3),
        (os_error(errno.EIO), 70, 70),
        (InvariantViolation("a bug"), 70, 70),
    ],
    ids=repr,
)
def test_the_exit_code_follows_from_the_cause(problem, code, with_auto_join):
    flags = {"node_id": "n1", "listen": "a:1", "data_dir": "/data", "initial_nodes": "n1=a:1"}
    for auto_join, expected in ((False, code), (True, with_auto_join)):
        error = exit_error(problem, load_settings(flags | {"auto_join": auto_join}))
        assert (70 if error is None else exit_code_of(error)) == expected
