"""What is damage, and what passes."""

from __future__ import annotations

import errno
import os

import pytest

from kvstore.errors import ResourceExhausted
from kvstore.system.file_errors import Shortage, Trouble, number_in, refusal, trouble_of


@pytest.mark.parametrize(
    ("number", "trouble"),
    [
        (errno.ENOSPC, Trouble.SPACE),
        (errno.EDQUOT, Trouble.SPACE),
        (errno.EFBIG, Trouble.SPACE),
        (errno.EMFILE, Trouble.SHORTAGE),
        (errno.ENFILE, Trouble.SHORTAGE),
        (errno.EINTR, Trouble.PASSING),
        (errno.EIO, Trouble.DAMAGE),
        (errno.EROFS, Trouble.DAMAGE),
        (errno.EBADF, Trouble.DAMAGE),
    ],
)
def test_errors_are_told_by_their_number(number: int, trouble: Trouble) -> None:
    assert trouble_of(OSError(number, "")) is trouble


def test_an_error_without_a_number_is_damage() -> None:
    assert trouble_of(OSError("something else")) is Trouble.DAMAGE


def test_a_refusal_says_what_to_do() -> None:
    over_quota = refusal(OSError(errno.EDQUOT, ""), "a log segment")
    assert type(over_quota) is ResourceExhausted
    assert "no space for a log segment" in str(over_quota)
    assert "raise the quota" in str(over_quota)
    few_files = refusal(OSError(errno.EMFILE, ""), "a log segment")
    assert isinstance(few_files, Shortage)
    assert "ulimit -n" in str(few_files)


def test_damage_is_not_refused_but_raised() -> None:
    assert refusal(OSError(errno.EIO, ""), "a log segment") is None


def test_the_number_is_found_in_the_words_of_a_library() -> None:
    assert number_in(f"IO error: 000008.sst: {os.strerror(errno.EDQUOT)}") == errno.EDQUOT
    assert number_in("Corruption: block checksum mismatch") == 0
