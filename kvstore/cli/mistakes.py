"""Warns of commands that are probably mistakes, but that released scripts may rely on."""

from __future__ import annotations

import os
import re
import shlex
from typing import Final

from kvstore.cli.printing import print_message
from kvstore.errors import ConfigurationError

STRICT_VARIABLE: Final = "KVSTORE_STRICT"
_ESCAPED_OR_QUOTED: Final = r"""\\.|('[^']*'|"(?:\\.|[^"\\])*+")"""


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

    Warns if that removes the quotes of JSON, as in {"a":1} or ["a"].
    """
    words = shlex.split(line)
    # In the outline, a single " stands for each quoted part.
    outline = re.sub(_ESCAPED_OR_QUOTED, lambda found: '"' if found[1] else "_", line, flags=re.S)
    if re.search(r'\{":|[\[,]"[,\]]', outline):
        warn("the quotes within the JSON are removed, as in a shell; put the JSON in single quotes")
    return words
