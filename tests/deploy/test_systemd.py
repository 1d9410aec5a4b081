"""systemd accepts the unit, and a node accepts the example settings."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from kvstore.node.settings.settings_sources import load_settings

FOLDER = Path(__file__).parents[2] / "deploy" / "systemd"
UNIT = str(FOLDER / "kvstore.service")

needs_systemd = pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd")


def analyze(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = ["systemd-analyze", *arguments, UNIT]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@needs_systemd
def test_systemd_accepts_every_line() -> None:
    verified = analyze("verify")
    assert verified.returncode == 0, verified.stderr
    assert "kvstore.service" not in verified.stderr


@needs_systemd
def test_the_unit_is_hardened() -> None:
    rated = analyze("security", "--offline=true", "--threshold=25")
    assert rated.returncode == 0, rated.stdout + rated.stderr


def test_the_example_settings_are_valid() -> None:
    settings = load_settings({"data_dir": "/var/lib/kvstore"}, FOLDER / "kvstore.toml")
    assert settings.auto_join
    assert settings.advertised_address == settings.listen
