"""Classification of file errors as damage or as retryable."""

import errno
import os

import pytest

from kvstore.errors import ResourceExhausted
from kvstore.system.file_errors import (
    FileErrorKind,
    Shortage,
    classify_error,
    errno_in,
    retryable_error,
)


@pytest.mark.parametrize(
    ("number", "trouble"),
    [
        (errno.ENOSPC, FileErrorKind.SPACE),
        (errno.EDQUOT, FileErrorKind.SPACE),
        (errno.EFBIG, FileErrorKind.SPACE),
        (errno.EMFILE, FileErrorKind.SHORTAGE),
        (errno.ENFILE, FileErrorKind.SHORTAGE),
        (errno.EINTR, FileErrorKind.TRANSIENT),
        (errno.EIO, FileErrorKind.DAMAGE),
        (errno.EROFS, FileErrorKind.DAMAGE),
        (errno.EBADF, FileErrorKind.DAMAGE),
    ],
)
def test_errors_are_classified_by_errno(number: int, trouble: FileErrorKind) -> None:
    assert classify_error(OSError(number, "")) is trouble


def test_an_error_without_an_errno_is_damage() -> None:
    assert classify_error(OSError("something else")) is FileErrorKind.DAMAGE


def test_a_retryable_error_says_what_to_do() -> None:
    over_quota = retryable_error(OSError(errno.EDQUOT, ""), "a log segment")
    assert type(over_quota) is ResourceExhausted
    assert "no space for a log segment" in str(over_quota)
    assert "raise the quota" in str(over_quota)
    few_files = retryable_error(OSError(errno.EMFILE, ""), "a log segment")
    assert isinstance(few_files, Shortage)
    assert "ulimit -n" in str(few_files)


def test_damage_is_not_retryable() -> None:
    assert retryable_error(OSError(errno.EIO, ""), "a log segment") is None


def test_the_errno_is_extracted_from_a_library_message() -> None:
    assert errno_in(f"IO error: 000008.sst: {os.strerror(errno.EDQUOT)}") == errno.EDQUOT
    assert errno_in("Corruption: block checksum mismatch") == 0
