"""The compose files. `tests/docker/compose_check.sh` runs them."""

import re
from pathlib import Path

import yaml

ROOT = Path(__file__).parents[2]


def test_each_image_is_built_by_exactly_one_service() -> None:
    services = [
        service
        for file in ROOT.glob("docker-compose*.yml")
        for service in yaml.safe_load(file.read_text())["services"].values()
        if "image" in service
    ]
    built = [service["image"] for service in services if "build" in service]
    assert sorted(built) == sorted({service["image"] for service in services})


def test_every_service_rotates_its_log_and_has_a_check_that_up_can_wait_for() -> None:
    for service in yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"].values():
        assert "max-size" in service["logging"]["options"]
        assert not service.get("healthcheck", {}).get("disable")


def test_each_node_and_the_backup_keep_their_data_in_a_named_volume_of_their_own() -> None:
    project = yaml.safe_load((ROOT / "docker-compose.yml").read_text())
    mounts = {name: each.get("volumes") for name, each in project["services"].items()}
    assert project["volumes"].keys() == mounts.keys() - {"redis", "http"}
    for name in project["volumes"]:
        assert mounts[name] == [f"{name}:/var/lib/kvstore/data"]
    assert "{number}" in project["services"]["more"]["environment"]["KVSTORE_DATA_DIR"]


def test_the_manual_explains_every_variable() -> None:
    variables = set(re.findall(r"\$\{(\w+)", (ROOT / "docker-compose.yml").read_text()))
    explained = set(re.findall(r"`(\w+)`", (ROOT / "docs/reference/settings.md").read_text()))
    assert variables - explained == {"KVSTORE_N2_PORT"}  # "N1 to N3"


def test_no_page_or_hint_has_a_flag_that_the_next_up_forgets() -> None:
    files = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("kvstore/cli/**/*.py")]
    forgetful = re.compile(r"compose (--profile \w+ )+up|compose up [-\w ]*--scale")
    assert [file.name for file in files if forgetful.search(file.read_text())] == []
