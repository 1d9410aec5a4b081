"""Which form is installed shows by where its modules come from."""

from __future__ import annotations

from importlib.machinery import ModuleSpec

import pytest

from kvstore.system import machine
from tests.test_compiled_classes import compiled_modules, name_of


def test_the_module_that_tells_the_form_is_one_that_the_wheel_compiles() -> None:
    assert machine._COMPILED_MODULE in map(name_of, compiled_modules())


def test_what_is_edited_is_never_compiled() -> None:
    assert machine.installed_build() == machine.INTERPRETED


@pytest.mark.parametrize(
    ("origin", "expected"),
    [
        ("/site-packages/cluster/ids.py", machine.INTERPRETED),
        ("/site-packages/cluster/ids.cpython-311-x86_64-linux-gnu.so", machine.COMPILED),
    ],
)
def test_a_library_in_the_place_of_a_source_is_compiled(
    origin: str, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = ModuleSpec("kvstore.cluster.ids", None, origin=origin)
    monkeypatch.setattr(machine, "find_spec", {"kvstore.cluster.ids": spec}.__getitem__)
    assert machine.installed_build() == expected
