"""A client can be installed wherever Python runs: native packages are required only where they
have wheels."""

import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tools import lock_packages

PROJECT = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text("utf-8"))


@pytest.mark.parametrize(
    ("python", "system", "machine", "expected"),
    [
        ("3.14", "linux", "x86_64", {"rocksdict", "uvloop", "moka-py"}),
        ("3.14", "linux", "aarch64", {"rocksdict", "uvloop", "moka-py"}),
        ("3.14", "darwin", "arm64", {"rocksdict", "uvloop", "moka-py"}),
        ("3.15", "linux", "x86_64", {"uvloop", "moka-py"}),
        ("3.15", "darwin", "arm64", {"uvloop", "moka-py"}),
        ("3.14", "win32", "AMD64", {"moka-py"}),
        ("3.14", "linux", "s390x", set()),
    ],
)
def test_native_packages_are_required_only_where_they_have_wheels(
    python: str, system: str, machine: str, expected: set[str]
) -> None:
    environment = {
        "python_version": python,
        "python_full_version": f"{python}.0",
        "sys_platform": system,
        "platform_machine": machine,
    }
    required = {
        each.name
        for each in map(Requirement, PROJECT["project"]["dependencies"])
        if each.marker is None or each.marker.evaluate(environment)
    }
    assert required & {"rocksdict", "uvloop", "moka-py"} == expected


@pytest.mark.parametrize(
    ("system", "machine", "has_wheel"),
    [("darwin", "x86_64", False), ("darwin", "arm64", True), ("linux", "x86_64", True)],
)
def test_cryptography_49_is_allowed_only_where_it_has_a_wheel(
    system: str, machine: str, has_wheel: bool
) -> None:
    environment = {"sys_platform": system, "platform_machine": machine}
    allowed = [
        "49.0.0" in each.specifier
        for each in map(Requirement, PROJECT["project"]["dependencies"])
        if each.name == "cryptography" and (not each.marker or each.marker.evaluate(environment))
    ]
    assert all(allowed) is has_wheel


def test_the_lock_pins_an_allowed_version_of_every_requirement_and_names_no_index() -> None:
    lines = lock_packages.FILE.read_text().removeprefix(lock_packages.HEADER).splitlines()
    pins = [Requirement(line) for line in lines]  # refuses options, such as --index-url
    assert not any(each.url for each in pins)
    locked = {each.name: str(each.specifier).removeprefix("==") for each in pins}
    for line in lock_packages.requirements():
        wanted = Requirement(line)
        if not line.startswith(lock_packages.NOT_LOCKED):
            assert locked[canonicalize_name(wanted.name)] in wanted.specifier, "run make lock"


def test_no_requirement_names_kvstore_which_on_pypi_is_another_project() -> None:
    assert "kvstore" not in [Requirement(each).name for each in lock_packages.requirements()]
