"""A volume at /var/lib/kvstore, where the image's own volume hides the data directory."""

import os
import subprocess

import pytest

from tests.docker.users_project import DATA, IMAGE, run

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(600)]

NAME = f"hidden{os.getpid()}"
SETTINGS = ("NODE_ID=n1", "INITIAL_NODES=n1=127.0.0.1:7001", "PARTITIONS=1", "ALLOW_ANONYMOUS=true")
NODE = ("docker", "run", "--network=none", *(f"--env=KVSTORE_{each}" for each in SETTINGS))
OUTER = f"--volume={NAME}:/var/lib/kvstore"


@pytest.fixture(autouse=True)
def _remove_containers_and_volume():
    yield
    if containers := run("docker", "ps", "--all", "--quiet", f"--filter=name={NAME}").split():
        run("docker", "rm", "--force", "--volumes", *reversed(containers))
    run("docker", "volume", "rm", "--force", NAME)


def start(name: str, *options: str) -> None:
    run(*NODE, "--detach", f"--name={NAME}-{name}", *options, IMAGE)


def call(name: str, *words: str) -> str:
    return run("docker", "exec", f"{NAME}-{name}", "kvstore", *words, "--timeout", "120")


def test_a_node_refuses_to_start_empty():
    done = subprocess.run(
        [*NODE, "--rm", OUTER, IMAGE], capture_output=True, text=True, check=False
    )
    assert done.returncode == 2
    assert "set KVSTORE_DATA_DIR=/var/lib/kvstore/node" in done.stderr


def test_data_in_the_anonymous_volume_are_served_with_a_warning_whose_advice_keeps_them():
    start("old")
    call("old", "put", "order/1", "paid")
    run("docker", "stop", f"{NAME}-old")
    # As in an upgrade with Compose, the new container inherits the anonymous volume.
    start("upgraded", OUTER, f"--volumes-from={NAME}-old")
    assert call("upgraded", "get", "order/1").strip() == "paid"
    assert "is not on your volume at /var/lib/kvstore" in call(
        "upgraded", "status", "--output=json"
    )

    run("docker", "stop", f"{NAME}-upgraded")
    copy = ("--entrypoint=cp", IMAGE, "-a", DATA, "/var/lib/kvstore/node")
    run("docker", "run", "--rm", f"--volumes-from={NAME}-upgraded", *copy)
    start("mended", OUTER, "--env=KVSTORE_DATA_DIR=/var/lib/kvstore/node")
    assert call("mended", "get", "order/1").strip() == "paid"
    assert "your volume" not in call("mended", "status", "--output=json")
