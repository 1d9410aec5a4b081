"""Merges a node's settings from all sources, and turns validation errors into plain messages."""

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from pydantic import ValidationError

from kvstore.errors import ConfigurationError
from kvstore.parsing.misspelt import PREFIX, closest_match
from kvstore.parsing.switches import is_on
from kvstore.server.node.settings.container_number import with_container_number
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.settings.settings_file import read_settings
from kvstore.system.machine import expand_home


def load_settings(
    flags: Mapping[str, object],
    toml_file: Path | None = None,
    warn: Callable[[str], None] = lambda _sentence: None,
    environment: Mapping[str, str] | None = None,
) -> NodeSettings:
    """Returns the settings from `flags`, the environment, `toml_file` and defaults, in that order
    of precedence. `warn` gets a sentence for each value of the file that a variable overrides.

    Raises ConfigurationError, whose message is one sentence that names field, value and limit.
    """
    in_file = {} if toml_file is None else read_settings(expand_home(toml_file))
    variables = _environment_settings(os.environ if environment is None else environment)
    for name, value in in_file.items():
        text = str(value).lower() if isinstance(value, bool) else str(value)
        if name not in flags and variables.get(name, text) != text:
            variable = f"{PREFIX}{name.upper()}={variables[name]}"
            warn(f"{variable} overrides {name} = {text} in {toml_file}")
    given = with_container_number({**in_file, **variables, **flags})
    try:
        return NodeSettings.model_validate(given)
    except ValidationError as problem:
        raise ConfigurationError(_format_errors(problem)) from problem


def has_json_log(flags: Mapping[str, object], toml_file: Path | None) -> bool:
    """Returns the setting `log_json`, even if others are invalid, or the file is unreadable."""
    in_file: Mapping[str, object] = {}
    with suppress(ConfigurationError):
        in_file = {} if toml_file is None else read_settings(expand_home(toml_file))
    return is_on({**in_file, **_environment_settings(os.environ), **flags}.get("log_json"))


def _environment_settings(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the settings in the environment. Names may be lower case; empty values are
    ignored."""
    given = {name.upper(): value for name, value in environment.items() if value}
    variables = {name: PREFIX + name.upper() for name in NodeSettings.model_fields}
    return {name: given[each] for name, each in variables.items() if each in given}


def _format_errors(problem: ValidationError) -> str:
    """Returns pydantic's errors as one sentence in terms of our flags."""
    return "; ".join(_format_error(error) for error in problem.errors(include_url=False))


def _format_error(error: Mapping[str, Any]) -> str:
    location = [str(part) for part in error["loc"]]
    name = ".".join(location).replace("_", "-")
    kind, value, context = error["type"], error["input"], error.get("ctx", {})
    match kind:
        case "missing":
            variable = PREFIX + location[0].upper()
            message = f" is missing: give --{name}, {variable} or {location[0]} in the file"
            if location[0] == "initial_nodes":
                message += ", or give --join with a node of a running cluster"
        case "extra_forbidden":
            suggestion = closest_match(location[0], NodeSettings.model_fields)
            message = " is not a setting" + (f": did you mean {suggestion}?" if suggestion else "")
        case "value_error":
            message = f" {context['error']}" if name else str(context["error"])
        case "greater_than_equal":
            message = f" is {value}; it must be at least {context['ge']}"
        case "less_than_equal":
            message = f" is {value}; it must be at most {context['le']}"
        case "literal_error":
            message = f" is {value!r}; it must be {context['expected']}"
        case _:
            message = f" is {value!r}: {error['msg'][0].lower()}{error['msg'][1:]}"
    return name + message
