"""With the manual's backend, Terraform locks its state."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from kvstore import Client
from tests.http.support import TIMEOUT_S, Http
from tests.http.terraform import Terraform, needs_terraform
from tests.support.waiting import block_until

pytestmark = pytest.mark.process

RESOURCES = """
resource "terraform_data" "slow" {
  provisioner "local-exec" { command = "touch ../begun; until [ -e ../go ]; do sleep 0.05; done" }
}
resource "terraform_data" "quick" {}
"""
QUICK = "apply -auto-approve -target=terraform_data.quick"


@pytest.fixture
def slow_run(http: Http, tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    """An apply that holds the lock, and goes on once the file `go` exists."""
    slow = Terraform(tmp_path / "slow", http, RESOURCES)
    with slow.start("apply -auto-approve -target=terraform_data.slow") as process:
        try:
            block_until((tmp_path / "begun").exists)
            yield process
        finally:
            (tmp_path / "go").touch()
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture
def other(http: Http, tmp_path: Path) -> Terraform:
    return Terraform(tmp_path / "other", http, RESOURCES)


def resources(kv: Client) -> list[str]:
    return sorted(each["name"] for each in json.loads(kv.get("tf/state"))["resources"])


def lock_id(kv: Client) -> str:
    return json.loads(kv.get("tf/state.lock"))["ID"]


@needs_terraform
def test_two_runs_at_once_lose_no_resource(
    slow_run: subprocess.Popen[str], other: Terraform, kv: Client, tmp_path: Path
) -> None:
    assert lock_id(kv) in other.run(QUICK, fails=True)
    with other.start(f"{QUICK} -lock-timeout={TIMEOUT_S}s") as waiting:
        (tmp_path / "go").touch()
        assert (slow_run.wait(TIMEOUT_S), waiting.wait(TIMEOUT_S)) == (0, 0)
    assert (resources(kv), list(kv.scan_keys())) == (["quick", "slow"], [b"tf/state"])


@needs_terraform
def test_the_lock_of_a_killed_run_stays_until_it_is_ended_by_force(
    slow_run: subprocess.Popen[str], other: Terraform, kv: Client
) -> None:
    slow_run.kill()
    other.run(QUICK, fails=True)
    other.run(f"force-unlock -force {lock_id(kv)}")
    other.run(QUICK)
    assert resources(kv) == ["quick"]


@needs_terraform
def test_a_run_that_has_lost_its_lock_cannot_overwrite_the_state(
    slow_run: subprocess.Popen[str], other: Terraform, kv: Client, tmp_path: Path
) -> None:
    other.run(f"force-unlock -force {lock_id(kv)}")
    other.run(QUICK)
    (tmp_path / "go").touch()
    assert slow_run.wait(TIMEOUT_S) != 0
    assert resources(kv) == ["quick"]
    assert "slow" in (tmp_path / "slow" / "errored.tfstate").read_text()


def test_only_the_holder_writes_and_unlocks_and_each_request_may_be_repeated(
    http: Http, kv: Client
) -> None:
    def send(method: str, run: object) -> int:
        return http(method, "/v1/kv/state", json.dumps({"ID": str(run)})).status

    def write(run: object) -> int:
        return http("PUT", f"/v1/kv/state?ID={run}", str(run)).status

    with ThreadPoolExecutor(8) as pool:
        statuses = list(pool.map(send, ["LOCK"] * 8, range(8)))
    assert sorted(statuses) == [200] + [423] * 7
    holder = statuses.index(200)
    assert [send("LOCK", holder), send("UNLOCK", "other"), write("other")] == [200, 423, 412]
    assert write(holder) == 204
    assert [send("UNLOCK", holder), send("UNLOCK", holder), write(holder)] == [200, 200, 412]
    assert [send("LOCK", "next"), write(holder), send("UNLOCK", holder)] == [200, 412, 423]
    assert http("UNLOCK", "/v1/kv/state").status == 200
    assert list(kv.scan()) == [(b"state", b"%d" % holder)]


def test_a_forced_unlock_leaves_a_key_that_only_has_the_name_of_a_lock(http, kv):
    kv.put("app/Cargo.lock", "data")
    assert http("UNLOCK", "/v1/kv/app/Cargo").status == 412
    assert kv.get("app/Cargo.lock") == b"data"
