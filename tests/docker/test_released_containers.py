"""The containers of release 0.10.0 find their data after an upgrade to the checkout's image."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.compat.released import V0_10
from tests.docker.users_project import DATA, IMAGE, run

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(900)]

RELEASE = V0_10.commit
NAME = f"released{os.getpid()}"
PIP_SETTINGS = ("PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL", "PIP_TRUSTED_HOST", "PIP_CERT")
SETTINGS = ["KVSTORE_NODE_ID=n1", "KVSTORE_INITIAL_NODES=n1=127.0.0.1:7001", "KVSTORE_PARTITIONS=1"]
SETTINGS += ["KVSTORE_ALLOW_ANONYMOUS=true"]  # which the release ignores


@pytest.fixture(scope="module")
def released_image():
    archive = subprocess.run(
        ["git", "archive", RELEASE], cwd=Path(__file__).parents[2], capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip(f"this clone lacks commit {RELEASE}: git fetch --unshallow")
    mirrors = [each for each in PIP_SETTINGS if not os.environ.get(each, "").startswith("file:")]
    build = ["docker", "build", f"--tag={NAME}", *(f"--build-arg={each}" for each in mirrors), "-"]
    subprocess.run(build, input=archive.stdout, check=True)
    yield NAME
    run("docker", "image", "rm", NAME)


@pytest.mark.parametrize(
    "volumes", [[f"own:{DATA}"], ["own:/var/lib/kvstore"], []], ids=["data", "hidden", "anonymous"]
)
def test_an_upgraded_container_finds_its_data(compose, released_image, volumes, tmp_path):
    file = tmp_path / "docker-compose.yml"
    project = (*compose, "--project-name", NAME, "--file", str(file))

    def start(image):
        node = {"image": image, "network_mode": "none", "environment": SETTINGS, "volumes": volumes}
        file.write_text(json.dumps({"services": {"n1": node}, "volumes": {"own": {}}}))
        run(*project, "up", "--detach")

    def call(*words):
        return run(*project, "exec", "-T", "n1", "kvstore", *words)

    try:
        start(released_image)
        assert "0.10.0" in call("--version")
        call("put", "order/1", "paid", "--timeout", "120")
        start(IMAGE)
        assert "0.10.0" not in call("--version")
        assert call("get", "order/1", "--timeout", "120").strip() == "paid"
    finally:
        run(*project, "down", "--volumes")
