"""Issues a UsageWarning at the line of the user's program that made a call."""

from __future__ import annotations

import sys
import warnings
from types import FrameType
from typing import Final, Self

from kvstore.errors import UsageWarning

_SKIPPED_PACKAGES: Final = ("kvstore", "contextlib")
_KEY_CHARACTERS_MAX: Final = 80


def package_of(frame: FrameType) -> str:
    """Returns the name of the top-level package or module whose code `frame` runs."""
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def user_frame() -> FrameType:
    """Returns the first frame outside kvstore. In a task, that may be a frame of asyncio."""
    frame = sys._getframe()
    while frame.f_back and package_of(frame) in _SKIPPED_PACKAGES:
        frame = frame.f_back
    return frame


def warn(call: str, key: object, problem: str) -> None:
    """Warns that `call`, such as "put", has a `problem` with `key`. Call this before any effect.

    `problem` says what to do instead, and must not vary with the key.
    """
    frame = user_frame()
    warnings.warn_explicit(
        _Text(call, key, problem),
        UsageWarning,
        frame.f_code.co_filename,
        frame.f_lineno or 0,
        frame.f_globals.get("__name__", "<string>"),
        frame.f_globals.setdefault("__warningregistry__", {}),
    )


class _Text(str):
    """The text of a warning. Texts that differ only in their key are equal.

    Python shows and remembers each distinct text of a line once. A loop over a million keys would
    otherwise print a million warnings, and keep them in memory.
    """

    _kind: tuple[str, str]

    def __new__(cls, call: str, key: object, problem: str) -> Self:
        text = super().__new__(cls, f"{call}({repr(key)[:_KEY_CHARACTERS_MAX]}): {problem}")
        text._kind = (call, problem)
        return text

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Text) and self._kind == other._kind

    def __hash__(self) -> int:
        return hash(self._kind)

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        return str, (str(self),)
