"""A wrong file name must not fill the memory."""

from collections.abc import Callable
from pathlib import Path

import pytest

from kvstore.cli.proof.verify import _read_history
from kvstore.errors import ConfigurationError
from kvstore.proof.judge.history import History
from kvstore.security.certificates import read_certificates
from kvstore.security.login import with_token
from kvstore.server.node.settings.settings_file import read_settings


@pytest.mark.parametrize(
    "read", [read_settings, with_token, read_certificates, History.read, _read_history]
)
def test_a_huge_file_of_another_kind_is_refused(read: Callable, tmp_path: Path) -> None:
    with (tmp_path / "image").open("wb") as file:
        file.write(b"boot")
        file.truncate(128 << 20)
    with pytest.raises(ConfigurationError, match=r"image.*er than \d+ MiB"):
        read(tmp_path / "image")
