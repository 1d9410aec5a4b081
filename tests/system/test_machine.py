"""The installed build, compiled or interpreted, is detected from the origin of a module."""

from __future__ import annotations

from importlib.machinery import ModuleSpec
from pathlib import Path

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


def test_traffic_is_summed_over_all_interfaces_and_is_zero_without_counters(tmp_path: Path) -> None:
    table = tmp_path / "dev"
    assert machine.network_traffic(str(table)) == (0, 0)
    table.write_text(
        "Inter-| Receive | Transmit\n  eth0: 100 1 0 0 0 0 0 0 7 1\n eth1:20 1 0 0 0 0 0 0 3 1\n"
    )
    assert machine.network_traffic(str(table)) == (10, 120)
