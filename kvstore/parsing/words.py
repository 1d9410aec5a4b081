"""Splits command lines into words, and refuses a line whose JSON that would damage."""

import re
import shlex
import sys
from typing import Final

from kvstore.errors import ConfigurationError

_JSON_STRING: Final = r'[{\[,]\s*"[^"]*"\s*[:,\]]'
_HIDDEN_BACKSLASH: Final = "\ud800"
"""Half of a surrogate pair, which no valid text contains."""


def split_words(line: str) -> list[str]:
    """Splits a line as a POSIX shell does, without expansions. Raises ValueError.

    Refuses to remove the quotes of JSON, as in {"a":1} or ["a"]. On Windows, where paths have
    backslashes, a backslash escapes only a quote.
    """
    if sys.platform == "win32":
        hidden = re.sub(r"""\\(?!["'])""", _HIDDEN_BACKSLASH, line)
        words = [word.replace(_HIDDEN_BACKSLASH, "\\") for word in shlex.split(hidden)]
    else:
        words = shlex.split(line)
    typed, kept = (re.findall(_JSON_STRING, x.replace("\\", "")) for x in (line, " ".join(words)))
    if len(kept) < len(typed):
        raise ConfigurationError(
            "the JSON would lose its quotes, as in a shell; put the JSON in single quotes"
        )
    return words
