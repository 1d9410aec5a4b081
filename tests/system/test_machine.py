"""The installed build, compiled or interpreted, is detected from the origin of a module."""

from importlib.machinery import ModuleSpec

import pytest

from kvstore.system import machine
from tests.test_compiled_classes import compiled_modules, name_of


def test_the_module_that_detects_the_build_is_compiled_in_the_wheel() -> None:
    assert machine._COMPILED_MODULE in map(name_of, compiled_modules())


def test_an_editable_installation_is_interpreted() -> None:
    assert machine.installed_build() == machine.INTERPRETED


@pytest.mark.parametrize(
    ("origin", "expected"),
    [
        ("/site-packages/cluster/ids.py", machine.INTERPRETED),
        ("/site-packages/cluster/ids.cpython-311-x86_64-linux-gnu.so", machine.COMPILED),
    ],
)
def test_an_extension_module_means_a_compiled_build(
    origin: str, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = ModuleSpec("kvstore.cluster.ids", None, origin=origin)
    monkeypatch.setattr(machine, "find_spec", {"kvstore.cluster.ids": spec}.__getitem__)
    assert machine.installed_build() == expected
