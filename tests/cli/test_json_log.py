"""With --log-json every line on standard error is JSON, above all the one about a failed start."""

import json
import socket
import subprocess
import sys

import pytest

from tests.conftest import error_line

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="servers do not run on Windows")

NODE = "serve --node-id n1 --data-dir n1 --listen {address} --initial-nodes n1={address}"
FAILURES = [
    (NODE, 3, "in use"),
    (f"{NODE} --tls-ca a --tls-cert b --tls-key c --check", 2, "No such file"),
    ("redis --listen {address}", 3, "in use"),
    ("http --listen-tls-cert a", 2, "No such file"),
]


WRONG_NODE = f"{NODE} --partitions 0".format(address="127.0.0.1:1").split()


def last_line(log):
    return [json.loads(line) for line in log.splitlines()][-1]


def run_python(*words, folder):
    command = (sys.executable, *words)
    return subprocess.run(command, capture_output=True, text=True, cwd=folder, check=False)


@pytest.mark.process
@pytest.mark.parametrize(("line", "code", "reason"), FAILURES)
def test_the_reason_of_a_failed_start_is_json(line, code, reason, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        words = line.format(address=f"127.0.0.1:{taken.getsockname()[1]}").split()
        finished = run_python("-m", "kvstore", *words, "--log-json", folder=tmp_path)
    last = last_line(finished.stderr)
    assert (finished.returncode, last["level"]) == (code, "critical")
    assert reason in last["reason"]


@pytest.mark.parametrize("flag", [None, "false", "true"])
@pytest.mark.parametrize("variable", [None, "0", "yes"])
@pytest.mark.parametrize("in_file", ["false", "true"])
def test_an_invalid_setting_is_reported_in_the_format_that_the_others_choose(
    flag, variable, in_file, command, tmp_path, monkeypatch
):
    (tmp_path / "node.toml").write_text(f"log_json = {in_file}")
    monkeypatch.setenv("KVSTORE_LOG_JSON", variable or "")
    flags = ("--log-json", flag) if flag else ()
    finished = command(*WRONG_NODE, "--config", str(tmp_path / "node.toml"), *flags)
    is_json = (flag or variable or in_file) in ("true", "yes")
    reason = last_line(finished.err)["reason"] if is_json else error_line(finished)
    assert "partitions is 0" in reason
    assert error_line(command("no-such-command"))


@pytest.mark.parametrize("name", ["serve", "redis", "http"])
def test_a_mistake_in_the_command_line_is_json(name, command):
    finished = command(name, "--log-json", "--no-such-flag")
    assert (finished.code, "--no-such-flag" in last_line(finished.err)["reason"]) == (2, True)


def test_a_bug_is_one_line_of_json_with_its_traceback(command, monkeypatch):
    monkeypatch.setattr("kvstore.cli.process.serve.settings_from", lambda *_arguments: 1 / 0)
    finished = command("serve", "--log-json")
    assert (finished.code, "Traceback" in last_line(finished.err)["reason"]) == (70, True)


@pytest.mark.process
def test_a_warning_of_a_library_is_json(tmp_path):
    program = """if True:
        import logging
        from kvstore.server.node.logs import configure_logging
        configure_logging("info", as_json=True)
        logging.getLogger("asyncio").error("a task has failed")"""
    last = last_line(run_python("-c", program, folder=tmp_path).stderr)
    assert (last["event"], last["level"]) == ("a task has failed", "error")
