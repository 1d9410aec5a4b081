"""The Compose file's added nodes come back after a removal, although their data are still there."""

import json
import os
import shutil
from pathlib import Path

import pytest

from tests.docker.users_project import IMAGE, run
from tests.support.waiting import block_until

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(900)]

NAME = f"scaling{os.getpid()}"


def test_scaling_up_adds_a_removed_node_again_even_with_rejoin(compose, tmp_path, monkeypatch):
    shutil.copy(Path(__file__).parents[2] / "docker-compose.yml", tmp_path)
    more = {"environment": {"KVSTORE_REJOIN": "true"}}
    (tmp_path / "docker-compose.override.yml").write_text(json.dumps({"services": {"more": more}}))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KVSTORE_IMAGE", IMAGE)
    monkeypatch.setenv("KVSTORE_NET", "172.28.93")  # another project may have the default
    project = (*compose, "--project-name", NAME)

    def call(*words):
        return run(*project, "exec", "-T", "n1", "kvstore", *words, "--timeout", "120")

    def scale(count):
        run(*project, "up", "--detach", "--no-build", f"--scale=more={count}")

    try:
        scale(1)
        call("put", "order/1", "paid")
        block_until(lambda: "more-1 " in call("nodes"), "more-1 has joined", within_s=120)
        call("node", "drain", "more-1", "--wait")
        scale(0)
        call("node", "remove", "more-1")
        scale(1)
        block_until(lambda: "more-1 " in call("nodes"), "more-1 has joined again", within_s=120)
        assert "this node was removed" in run(*project, "logs", "more")
        assert call("get", "order/1").strip() == "paid"
    finally:
        run(*project, "down", "--volumes")
