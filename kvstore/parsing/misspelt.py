"""Suggests the intended name for a misspelt one."""

import re
from collections.abc import Collection, Iterator, Mapping
from difflib import get_close_matches
from typing import Final

PREFIX: Final = "KVSTORE_"
_CLI_VARIABLES: Final = (
    "BACKUP",
    "CLIENT_CONFIG",
    "CONFIG",
    "ENDPOINTS",
    "NODE_PYTHON",
    "OUTPUT",
    "TIMEOUT",
    "TOKEN",
    "TOKEN_FILE",
    "TLS_CA",
    "TLS_CERT",
    "TLS_KEY",
)
_NOT_SETTINGS: Final = re.compile(
    r"(NET|FORM|MORE|MUTANTS|REWRITE_SCRIPTS|RELEASED_PYTHON|CHAOS_.*)=.*"  # Compose and tests
    r"|LOCK_(NAME|FENCE|TOKEN)=.*"  # set by `kvstore lock`
    r"|(IMAGE|BACKUP_NAME|HTTP_(PORT|HOSTS)|REDIS_(PORT|PREFIX|TIMEOUT)|N[123]_PORT)=.*"
    # Kubernetes and Docker set these for services and containers whose names begin with kvstore.
    r"|(.+_)?SERVICE_(HOST|PORT(_.+)?)=.*"
    r"|(.+_)?PORT(_\d+_[A-Z]+)?=[a-z]+://.*"
    r"|(.+_)?PORT_\d+_[A-Z]+_(ADDR|PORT|PROTO)=.*"
    r"|(.+_)?NAME=/.*"
    r"|(.+_)?ENV_.*",
    re.DOTALL,
)
"""Matches known variables that are not settings, as NAME=VALUE without the prefix."""


def closest_match(name: str, names: Collection[str], similarity_min: float = 0.6) -> str | None:
    """Returns the one of `names` that is most similar to `name`, or None if none reaches
    `similarity_min` (1 means identical)."""
    return next(iter(get_close_matches(name, names, n=1, cutoff=similarity_min)), None)


def misspelt_cli_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the variable of the commands that each misspelt variable probably stands for."""
    found = {}
    known = [each for each in _CLI_VARIABLES if PREFIX + each not in environment]
    for variable in environment:
        name = variable.upper().removeprefix(PREFIX)
        if name == variable.upper() or name in _CLI_VARIABLES:
            continue
        suggestion = closest_match(name, known, similarity_min=0.85)
        if suggestion is not None:
            found[variable] = PREFIX + suggestion
    return found


def describe_misspelt(environment: Mapping[str, str], needed: Collection[str]) -> str | None:
    """Returns the message of a refusal if one of the `needed` variables is misspelt."""
    for variable, meant in misspelt_cli_variables(environment).items():
        if meant in needed:
            return f"{variable} is not a setting: did you mean {meant}? Rename it, or unset it"
    return None


def unknown_variables(environment: Mapping[str, str], settings: Collection[str]) -> Iterator[str]:
    """Yields a warning for each unknown KVSTORE_* variable. `settings` has the valid names."""
    known = [*map(str.upper, settings), *_CLI_VARIABLES]
    for variable, value in environment.items():
        name = variable.upper().removeprefix(PREFIX)
        if name == variable.upper() or name in known or _NOT_SETTINGS.fullmatch(f"{name}={value}"):
            continue
        suggestion = closest_match(name, known)
        hint = "" if suggestion is None else f": did you mean {PREFIX}{suggestion}?"
        yield f"{variable} is not a setting, and is ignored{hint}"
