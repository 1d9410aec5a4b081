"""A forked command has the streams, variables, signals and exit code of an ordinary one."""

import signal
import subprocess
from subprocess import PIPE

import pytest

from tests.support.warm_commands import start_command

pytestmark = pytest.mark.process


def test_a_command_has_the_streams_variables_and_folder_of_its_caller(tmp_path, monkeypatch):
    with start_command("--version", stdout=PIPE) as first:
        assert first.communicate()[0].startswith(b"kvstore ")
    assert first.returncode == 0
    monkeypatch.chdir(tmp_path)
    with start_command("certs", "create", "certs", "--nodes=n1") as creating:
        assert creating.wait() == 0
    assert (tmp_path / "certs").is_dir()
    monkeypatch.setenv("KVSTORE_TIMEOUT", "soon")
    with start_command("status", stderr=PIPE, text=True) as failing:
        assert "KVSTORE_TIMEOUT" in failing.communicate()[1]
    assert failing.returncode == 2


def test_a_command_runs_until_it_is_killed():
    with start_command("restore", "--check", "-", stdin=PIPE) as waiting:
        with pytest.raises(subprocess.TimeoutExpired):
            waiting.wait(0.1)
        assert waiting.poll() is None
        waiting.kill()
        assert waiting.wait() == -signal.SIGKILL
