"""Warns of commands that are probably mistakes, but that released scripts may rely on."""

from __future__ import annotations

import os
import re
import shlex
import sys
from typing import Final

from kvstore.console.printing import print_message
from kvstore.errors import ConfigurationError

STRICT_VARIABLE: Final = "KVSTORE_STRICT"
_JSON_STRING: Final = r'[{\[,]\s*"[^"]*"\s*[:,\]]'
_HIDDEN_BACKSLASH: Final = "\ud800"
"""Half of a surrogate pair, which no valid text contains."""


def is_strict() -> bool:
    """Returns whether KVSTORE_STRICT turns warnings into errors."""
    return os.environ.get(STRICT_VARIABLE, "").lower() not in ("", "0", "false", "no", "off")


def warn(problem: str) -> None:
    """Prints a warning, or in strict mode raises ConfigurationError.

    Call it before the mistake has any effect. `problem` says what to type instead.
    """
    if is_strict():
        raise ConfigurationError(f"{problem} (refused because of {STRICT_VARIABLE})")
    print_message(f"warning: {problem}")


def split_words(line: str) -> list[str]:
    """Splits a line as a POSIX shell does, without expansions. Raises ValueError.

    Warns if that removes the quotes of JSON, as in {"a":1} or ["a"]. On Windows, where paths have
    backslashes, a backslash escapes only a quote.
    """
    if sys.platform == "win32":
        hidden = re.sub(r"""\\(?!["'])""", _HIDDEN_BACKSLASH, line)
        words = [word.replace(_HIDDEN_BACKSLASH, "\\") for word in shlex.split(hidden)]
    else:
        words = shlex.split(line)
    typed, kept = (re.findall(_JSON_STRING, x.replace("\\", "")) for x in (line, " ".join(words)))
    if len(kept) < len(typed):
        warn("the quotes within the JSON are removed, as in a shell; put the JSON in single quotes")
    return words
