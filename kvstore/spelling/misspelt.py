"""Suggests the intended name for a misspelt one."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from difflib import get_close_matches
from typing import Final

PREFIX: Final = "KVSTORE_"
_OF_COMMANDS: Final = (
    "CLIENT_CONFIG",
    "CONFIG",
    "ENDPOINTS",
    "OUTPUT",
    "TIMEOUT",
    "TOKEN",
    "TOKEN_FILE",
    "TLS_CA",
    "TLS_CERT",
    "TLS_KEY",
)
_ELSEWHERE: Final = re.compile(
    r"(NET|FORM|MORE|MUTANTS|REWRITE_SCRIPTS|RELEASED_PYTHON|CHAOS_.*)=.*"  # Compose and tests
    # Kubernetes and Docker set these for services and containers whose names begin with kvstore.
    r"|(.+_)?SERVICE_(HOST|PORT(_.+)?)=.*"
    r"|(.+_)?PORT(_\d+_[A-Z]+)?=[a-z]+://.*"
    r"|(.+_)?PORT_\d+_[A-Z]+_(ADDR|PORT|PROTO)=.*"
    r"|(.+_)?NAME=/.*"
    r"|(.+_)?ENV_.*",
    re.DOTALL,
)
"""Matches known variables that are not settings, as NAME=VALUE without the prefix."""


def nearest(name: str, names: Collection[str], alike: float = 0.6) -> str | None:
    """Returns the one of `names` that is most similar to `name`, or None if none reaches
    `similarity_min` (1 means identical)."""
    return next(iter(get_close_matches(name, names, n=1, cutoff=alike)), None)


def meant_for_commands(environment: Mapping[str, str]) -> Iterator[str]:
    """Yields a warning for each environment variable that looks like a misspelt CLI variable."""
    known = [each for each in _OF_COMMANDS if PREFIX + each not in environment]
    for variable in environment:
        name = variable.upper().removeprefix(PREFIX)
        if name == variable.upper() or name in _OF_COMMANDS:
            continue
        meant = nearest(name, known, alike=0.85)
        if meant is not None:
            yield _nothing(variable, meant)


def unknown_variables(environment: Mapping[str, str], settings: Collection[str]) -> Iterator[str]:
    """Yields a warning for each unknown KVSTORE_* variable. `settings` has the valid names."""
    known = [*map(str.upper, settings), *_OF_COMMANDS]
    for variable, value in environment.items():
        name = variable.upper().removeprefix(PREFIX)
        if name == variable.upper() or name in known or _ELSEWHERE.fullmatch(f"{name}={value}"):
            continue
        yield _nothing(variable, nearest(name, known))


def _nothing(variable: str, meant: str | None) -> str:
    hint = "" if meant is None else f": did you mean {PREFIX}{meant}?"
    return f"{variable} is not a setting, and is ignored{hint}"
