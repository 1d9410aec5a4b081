"""Client credentials: a token, from a string or a file."""

import os
from pathlib import Path

import pytest

from kvstore.errors import ConfigurationError, InvalidArgument
from kvstore.security import login
from kvstore.security.access import new_token
from kvstore.security.login import with_token


def test_a_token_is_sent_as_a_standard_bearer_header() -> None:
    token = new_token()
    assert with_token(token).headers == (("authorization", f"Bearer {token}"),)


def test_a_token_in_a_file_is_read_again_when_the_file_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(login, "RELOAD_INTERVAL_S", 0.0)
    file, first, second = tmp_path / "token", new_token(), new_token()
    file.write_text(f"{first}\n")
    shown = with_token(file)
    assert shown.headers[0][1] == f"Bearer {first}"
    newer = tmp_path / "newer"
    newer.write_text(second)
    os.replace(newer, file)
    assert shown.headers[0][1] == f"Bearer {second}"
    file.write_text("")
    assert shown.headers[0][1] == f"Bearer {second}"
    file.unlink()
    assert shown.headers[0][1] == f"Bearer {second}"


@pytest.mark.parametrize("encoding", ["ascii", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("ending", ["", "\n", "\r\n"])
def test_a_token_file_may_have_any_common_encoding_and_line_ending(
    tmp_path: Path, encoding: str, ending: str
) -> None:
    file, token = tmp_path / "token", new_token()
    file.write_bytes(f"{token}{ending}".encode(encoding))
    assert with_token(file).headers == with_token(token).headers


def test_no_error_and_no_repr_reveals_a_token(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument) as caught:
        with_token("hunter2")
    assert "hunter2" not in str(caught.value)
    file = tmp_path / "token"
    file.write_text("hunter2")
    with pytest.raises(InvalidArgument) as caught:
        with_token(file)
    assert "hunter2" not in str(caught.value)
    with pytest.raises(ConfigurationError, match="No such file"):
        with_token(tmp_path / "missing")
    token = new_token()
    assert token[-43:] not in repr(with_token(token))
