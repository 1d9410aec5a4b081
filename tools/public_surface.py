"""Lists the public API: Python names, commands, settings, protobuf messages, metrics, Redis
commands, HTTP routes and the values of the Helm chart.

`python -m tools.public_surface` prints it as JSON. tests/compat has the file of the last
release, and `breaks` compares it with the current code.
"""

import argparse
import dis
import inspect
import json
import re
import sys
from collections.abc import Callable, Iterator
from enum import Enum
from importlib import import_module
from itertools import chain, pairwise
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, Final

import yaml

import kvstore
import kvstore.local
from kvstore.cli.commands import is_group, parser_of, subcommands
from kvstore.gateways.http.openapi import openapi_document
from kvstore.gateways.redis.server.gateway import ALL_COMMANDS
from kvstore.server.metrics.catalogue import FAMILIES
from kvstore.server.node.settings.settings import NodeSettings

Surface = dict[str, Any]

DOCUMENTED_PATHS: Final = (
    "client.admin.status.NodeShape",
    "client.admin.status.Shape",
    "client.values.ByKey",
    "cluster.links.LinkStatus",
    "cluster.partition.map.ClusterMap",
    "cluster.survival.Quorum",
    "cluster.survival.Survival",
    "codec.read_only.ReadOnlyPrefix",
    "errors.ConfigurationError",
    "local.cluster.NodeReport",
    "local.processes.ProcessState",
)
"""The classes that the API reference names by their modules, below `kvstore`."""
_MESSAGES: Final = (
    *(f"kvstore.v1.{name}" for name in ("kv", "map", "admin", "recovery")),
    "cluster.v1.peer",
)
_CHART: Final = Path(__file__).parent.parent / "deploy" / "helm" / "kvstore"
_FIXTURES: Final = ("kvstore.testing.plugin", "kvstore.testing.asyncio_fixtures")
_PROTOCOLS: Final = frozenset(
    f"__{name}__"
    for name in ("aenter", "aiter", "anext", "await", "bool", "enter", "iter", "len", "next")
)
"""Special methods that programs use through syntax, such as `async with` and `for`."""
_ATTRIBUTE: Final = "value"
_PLAIN: Final = (bool, int, float, str, bytes, type(None))
"""The types of defaults that are compared by value. Other defaults only have to exist."""
_GROWING_LISTS: Final = (" flags", " bases", " choices", " labels", " types")
_MANY: Final = {"takes": -1}
_SOME: Final = "…"
_REQUIRED: Final = "required"
_BY_POSITION: Final = (
    inspect.Parameter.POSITIONAL_ONLY,
    inspect.Parameter.POSITIONAL_OR_KEYWORD,
)


def surface() -> Surface:
    """Returns the whole public API as JSON-compatible values."""
    return {
        "python": dict(_classes()),
        "fixtures": dict(_fixtures()),
        "commands": dict(_commands()),
        "settings": _settings(),
        "messages": {name: _of_messages(name) for name in _MESSAGES},
        "metrics": dict(_metrics()),
        "redis": {command.name: {"arity": command.arity} for command in ALL_COMMANDS},
        "http": dict(_http()),
        "chart": _chart(),
    }


def _fixtures() -> Iterator[tuple[str, str]]:
    for module in map(import_module, _FIXTURES):
        yield from ((name, "fixture") for name in vars(module) if name.startswith("kvstore_"))


# --- Python


def _classes() -> Iterator[tuple[str, Surface]]:
    for name in sorted(kvstore.__all__):
        value = getattr(kvstore, name)
        yield name, _of_class(value) if isinstance(value, type) else {}
    for name in sorted({*kvstore.local.__all__} - {*kvstore.__all__}):
        yield f"local.{name}", _of_class(getattr(kvstore.local, name))
    for path in DOCUMENTED_PATHS:
        yield path, _of_class(resolve_name(f"kvstore.{path}"))


def _of_class(cls: type) -> Surface:
    if issubclass(cls, Enum):
        return {"values": {member.name: member.value for member in cls}}
    described: Surface = {
        "bases": [base.__name__ for base in cls.__mro__ if base.__name__ in kvstore.__all__],
        "members": dict(_members(cls)),
    }
    if inspect.isfunction(cls.__init__):  # otherwise it has Exception's constructor
        described["call"] = _parameters(cls)
    return described


def _members(cls: type) -> Iterator[tuple[str, Any]]:
    annotated = {name for base in cls.__mro__ for name in inspect.get_annotations(base)}
    built_in = dir(dict if issubclass(cls, dict) else Exception)
    for name in sorted({*dir(cls), *annotated, *_set_by_constructors(cls)} - {*built_in}):
        value = getattr(cls, name, None)
        if name in _PROTOCOLS:
            yield name, _ATTRIBUTE
        elif not name.startswith("_"):
            yield name, _of_function(value) if inspect.isroutine(value) else _ATTRIBUTE


def _set_by_constructors(cls: type) -> Iterator[str]:
    for base in cls.__mro__:
        if inspect.isfunction(constructor := vars(base).get("__init__")):
            for target, step in pairwise(dis.get_instructions(constructor)):
                # Python 3.13 loads the value and `self` with one instruction.
                loaded = target.argval[-1] if isinstance(target.argval, tuple) else target.argval
                if step.opname == "STORE_ATTR" and loaded == "self":
                    yield step.argval


def _of_function(function: Callable[..., Any]) -> Surface:
    return {"await": inspect.iscoroutinefunction(function), "call": _parameters(function)}


def _parameters(function: Callable[..., Any]) -> Surface:
    """Returns the position (None if keyword-only) and the default of each parameter, by name."""
    return {
        parameter.name: [position if parameter.kind in _BY_POSITION else None, _default(parameter)]
        for position, parameter in enumerate(inspect.signature(function).parameters.values())
    }


def _default(parameter: inspect.Parameter) -> str:
    if parameter.kind in (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD):
        return _SOME
    if parameter.default is inspect.Parameter.empty:
        return _REQUIRED
    if parameter.default is kvstore.UNSET:
        return repr(parameter.default)
    plain = isinstance(parameter.default, _PLAIN) and not isinstance(parameter.default, Enum)
    return repr(parameter.default) if plain else _SOME


# --- commands and settings


def _commands(path: str = "") -> Iterator[tuple[str, Surface]]:
    actions = [each for each in parser_of(path)._actions if each.dest not in ("help", "words")]
    yield (
        f"kvstore {path}".strip(),
        {
            "options": {name: _of_option(each) for each in actions for name in each.option_strings},
            "arguments": [
                {"takes": -1 if each.nargs == "+" else 1, "required": each.required}
                for each in actions
                if not each.option_strings
            ],
        },
    )
    if is_group(path):
        for name in sorted(subcommands(path)):
            yield from _commands(f"{path} {name}".strip())


def _of_option(option: argparse.Action) -> Surface:
    return {
        "takes": 0 if option.nargs == 0 else 1,
        "required": option.required,
        "choices": sorted(map(str, option.choices or ())),
    }


def _settings() -> Surface:
    flags = [flag for action in parser_of("serve")._actions for flag in action.option_strings]
    fields = {
        name: None if field.is_required() else str(field.default)
        for name, field in NodeSettings.model_fields.items()
    }
    return {"flags": sorted(flags), "fields": fields}


# --- the wire


def _of_messages(name: str) -> Surface:
    file = import_module(f"kvstore.generated.{name}_pb2").DESCRIPTOR
    return {
        "messages": dict(_messages(file.message_types_by_name.values())),
        "enums": {
            enum.name: {value.name: value.number for value in enum.values}
            for enum in file.enum_types_by_name.values()
        },
        "services": {
            service.full_name: {method.name: _of_method(method) for method in service.methods}
            for service in file.services_by_name.values()
        },
    }


def _messages(descriptors: Any) -> Iterator[tuple[str, Surface]]:
    for message in descriptors:
        yield (
            message.full_name,
            {
                field.name: [field.number, field.type, field.is_repeated, _type_name(field)]
                for field in message.fields
            },
        )
        yield from _messages(message.nested_types)


def _type_name(field: Any) -> str | None:
    named = field.message_type or field.enum_type
    return None if named is None else str(named.full_name)


def _of_method(method: Any) -> list[Any]:
    return [
        *(method.input_type.full_name, method.output_type.full_name),
        *(method.client_streaming, method.server_streaming),
    ]


# --- metrics


def _metrics() -> Iterator[tuple[str, Surface]]:
    for family in chain.from_iterable(FAMILIES.values()):
        yield family.name, {"kind": str(family.kind), "labels": list(family.labels)}
    for name, kind in re.findall(r"^# TYPE (\w+) (\w+)$", kvstore.ClientMetrics().text(), re.M):
        yield name, {"kind": kind}


# --- HTTP


def _http() -> Iterator[tuple[str, Surface]]:
    """Yields each route with each of its methods, and each JSON schema."""
    document = openapi_document()
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            if method != "parameters":
                described = _of_operation(operation, methods.get("parameters", ()))
                yield f"{method.upper()} {path}", described
    for name, schema in document["components"]["schemas"].items():
        yield name, _of_schema(schema)


def _of_operation(operation: Surface, shared_parameters: list[Surface]) -> Surface:
    return {
        "name": operation["operationId"],
        "options": {
            f"{each['in']} {each['name']}": {
                "required": each.get("required", False),
                **_of_schema(each["schema"]),
            }
            for each in (*shared_parameters, *operation["parameters"])
        },
        "body": dict.fromkeys(operation.get("requestBody", {}).get("content", ()), _SOME),
        "responses": {
            status: dict.fromkeys(response.get("headers", ()), _SOME)
            for status, response in operation["responses"].items()
        },
    }


def _of_schema(schema: Surface) -> Surface:
    """Returns the types, the listed values and the fields that any form of `schema` allows."""
    forms = schema.get("oneOf") or schema.get("anyOf") or [schema]
    fields = {
        name: {"required": all(name in each.get("required", ()) for each in forms)}
        | _of_schema(field)
        for form in forms
        for name, field in form.get("properties", {}).items()
    }
    return {
        "types": sorted({name for form in forms for name in _type_names(form)}),
        "choices": [value for form in forms for value in form.get("enum", ())],
        "options": fields,
    }


def _type_names(schema: Surface) -> list[str]:
    if "items" in schema:
        return [f"{name}[]" for name in _type_names(schema["items"])]
    names = schema.get("type") or schema.get("$ref") or "string"
    return names if isinstance(names, list) else [names.rpartition("/")[2]]


# --- the Helm chart


def _chart() -> Surface:
    """Returns the default of each value of the chart, and the names that its schema accepts."""
    return {
        "defaults": yaml.safe_load((_CHART / "values.yaml").read_text()),
        "accepted": _accepted(json.loads((_CHART / "values.schema.json").read_text())),
    }


def _accepted(schema: Surface) -> Surface:
    return {name: _accepted(inner) for name, inner in schema.get("properties", {}).items()}


# --- breaking changes


def breaks(before: Surface, now: Surface) -> Iterator[str]:
    """Yields a description of each part of the API in `before` that `now` removes or changes."""
    yield from _breaks("", before, now)


def _breaks(place: str, before: Any, now: Any) -> Iterator[str]:
    if place.endswith(" call"):
        yield from _broken_calls(place, before, now)
    elif isinstance(before, dict) and isinstance(now, dict):
        for name, value in before.items():
            if name in now:
                yield from _breaks(f"{place} {name}".strip(), value, now[name])
            else:
                yield f"{place}: {name} is gone"
        if place.endswith(" options"):
            yield from _new_required_options(place, before, now)
    elif isinstance(before, list) and place.endswith(_GROWING_LISTS):
        yield from (f"{place}: {name} is gone" for name in before if name not in now)
    elif place.endswith(" arguments") and before and now in _with_wider_last(before):
        return
    elif place.endswith(" arity") and 0 < -now <= abs(before):
        return  # the Redis command has new optional arguments
    elif before not in (now, _ATTRIBUTE):  # an attribute that holds a function may become a method
        yield f"{place}: {before!r} became {now!r}"


def _with_wider_last(arguments: list[Surface]) -> list[list[Surface]]:
    """Returns `arguments` with a last one that may be repeated, and with one that is optional."""
    return [[*arguments[:-1], arguments[-1] | wider] for wider in (_MANY, {"required": False})]


def _broken_calls(place: str, before: Surface, now: Surface) -> Iterator[str]:
    """Yields the changes that break existing calls: removed, moved or newly required parameters,
    and changed defaults."""
    for name, (position, default) in before.items():
        if name not in now:
            yield f"{place}: parameter {name} is gone"
            continue
        position_now, default_now = now[name]
        if position is not None and position_now != position:
            yield f"{place}: parameter {name} has another position"
        # A parameter that now defaults to UNSET still accepts None, with the same meaning.
        if default not in (_REQUIRED, default_now) and (default, default_now) != ("None", "UNSET"):
            yield f"{place}: parameter {name} defaulted to {default}, and now to {default_now}"
    for name, (_, default) in now.items():
        if name not in before and default == _REQUIRED:
            yield f"{place}: parameter {name} is new and has no default"


def _new_required_options(place: str, before: Surface, now: Surface) -> Iterator[str]:
    for name, option in now.items():
        if name not in before and option["required"]:
            yield f"{place}: {name} is new and required"


def main() -> None:
    """Prints the API of the imported code, with a line for each class, command or file."""
    areas = []
    for area, names in surface().items():
        lines = (f"  {json.dumps(name)}: {json.dumps(value)}" for name, value in names.items())
        areas.append(f" {json.dumps(area)}: {{\n" + ",\n".join(lines) + "\n }")
    sys.stdout.write("{\n" + ",\n".join(areas) + "\n}\n")


if __name__ == "__main__":
    main()
