"""Chooses the version of Compose, and skips without the image that `compose_check.sh` builds."""

import os
import subprocess
from collections.abc import Iterator

import pytest

from tests.docker.users_project import IMAGE


@pytest.fixture(scope="module", autouse=True)
def _engine() -> None:
    if not IMAGE:
        pytest.skip("needs a Docker engine and an image: run make chaos-compose")


@pytest.fixture(scope="module", params=["compose1", "compose2"])
def compose(request, tmp_path_factory) -> Iterator[list[str]]:
    """The command of that version of Compose, which `kvstore chaos` then finds too."""
    with pytest.MonkeyPatch.context() as patch:
        for name in [*os.environ]:
            if name.startswith(("KVSTORE_", "COMPOSE_")):
                patch.delenv(name)
        if request.param == "compose2" and (plugin := os.environ.get("DOCKER_TEST_COMPOSE_2")):
            config = tmp_path_factory.mktemp("docker")
            (config / "cli-plugins").mkdir()
            (config / "cli-plugins/docker-compose").symlink_to(plugin)
            patch.setenv("DOCKER_CONFIG", str(config))
        probe = subprocess.run(["docker", "compose", "version"], capture_output=True, check=False)
        has_plugin = probe.returncode == 0
        if has_plugin != (request.param == "compose2"):
            pytest.skip(f"this machine has no {request.param}")
        yield ["docker", "compose"] if has_plugin else ["docker-compose"]
