"""Which types are declared at each place within a value, as pydantic's core schema shows.

A value that reads back as another class is lost only if a union at its own place has both classes.
The unions of other fields say nothing about it.
"""

from collections import Counter, OrderedDict, deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from typing import Any, Final
from uuid import UUID

from kvstore.client.typed.shape import Schema, class_without_parameters, nodes_of

Step = tuple[object, object]
"""The way from a value to one of its parts: `ITEM` and an index, `KEY` and None, `VALUE` and a key,
or a class and the name of a field. An index or key of None stands for all."""
ITEM: Final = "items_schema"
KEY: Final = "keys_schema"
VALUE: Final = "values_schema"
WHOLE: Final[Step] = (None, None)
"""The step to the whole value, from `around_whole_value`."""
EXTRAS: Final = "__pydantic_extra__"

_CLASSES: Final[dict[str, type]] = {
    **{
        each.__name__.lower(): each
        for group in (
            (str, bytes, bool, int, float, complex, Decimal, Fraction, UUID),
            (date, datetime, time, timedelta, list, tuple, set, frozenset, deque, dict, Counter),
        )
        for each in group
    },
    "none": type(None),
    "ordered-dict": OrderedDict,
    "typed-dict": dict,
}
"""The classes of the nodes that name none, by the type of the node."""


@dataclass(frozen=True, slots=True, eq=False)
class _Member:
    """One of the types that are declared at a place."""

    node: Schema
    classes: tuple[type, ...]
    """Empty if the schema does not tell, as for `Any` and for a plain validator."""
    has_validator: bool


class Place:
    """The types that are declared at one place: the members of a union, or a single type."""

    def __init__(self, members: Sequence[_Member], places: _Places) -> None:
        self._members = members
        self._places = places
        self._schemas: dict[Step, list[Schema]] = {}
        for member in members:
            for step, schema in _parts(member):
                self._schemas.setdefault(step, []).append(schema)
        self._parts: dict[Step, Place] = {}
        self.is_plain_union = len(members) > 1 and not any(each.has_validator for each in members)
        """Whether the place has several types, and no validator that could change a value."""

    def part(self, step: Step) -> Place:
        """Returns the place that `step` leads to."""
        any_step = (step[0], None)
        step = step if step in self._schemas else any_step
        if step not in self._parts:
            schemas = [*self._schemas.get(step, ()), *self._schemas.get(any_step, ())]
            self._parts[step] = self._places.of(schemas)
        return self._parts[step]

    def are_rivals(self, written: type, read: type) -> bool:
        """Returns whether the two classes belong to different members of a union."""
        if len(self._members) < 2:
            return False
        one, other = self._members_for(written), self._members_for(read)
        if all(each.node["type"] == "any" for each in one) or not other:
            return False
        # Several members without a class may be anything, so neither is known to have both.
        is_unclear = len(one) > 1 and not any(each.classes for each in one)
        return is_unclear or set(one).isdisjoint(other)

    def _members_for(self, kind: type) -> list[_Member]:
        """Returns the members that fit the class `kind` best."""
        kind, members = class_without_parameters(kind), self._members
        return (
            [each for each in members if kind in each.classes]
            or [each for each in members if issubclass(kind, each.classes)]
            or [each for each in members if not each.classes]
            or [each for each in members if each.has_validator]
        )


def around_whole_value(schema: Schema) -> Place:
    """Returns the place from which the step `WHOLE` leads to a value with the core `schema`."""
    place = Place((), _Places(schema))
    place._schemas[WHOLE] = [schema]
    return place


class _Places:
    """Makes each place of a type once, so that a recursive type has only a few."""

    def __init__(self, schema: Schema) -> None:
        self._definitions = {node["ref"]: node for node, _ in nodes_of(schema) if "ref" in node}
        self._known: dict[frozenset[int], Place] = {}

    def of(self, schemas: Sequence[Schema]) -> Place:
        """Returns the place at which any of `schemas` may apply."""
        name = frozenset(map(id, schemas))
        if name not in self._known:
            found = (one for each in schemas for one in self._members(each))
            members = {(id(each.node), each.classes): each for each in found}
            self._known[name] = Place(list(members.values()), self)
        return self._known[name]

    def _members(self, node: Schema) -> Iterator[_Member]:
        match node["type"]:
            case "union" | "tagged-union":
                choices = node["choices"]
                for each in choices.values() if isinstance(choices, Mapping) else choices:
                    yield from self._members(each[0] if isinstance(each, tuple) else each)
            case "definition-ref":
                yield from self._members(self._definitions[node["schema_ref"]])
            case "lax-or-strict":
                yield from self._members(node["strict_schema"])
            case "chain":
                yield from self._members(node["steps"][0])
            case "json-or-python":  # such as a Path, which is a str in JSON
                checks = (each for each, _ in nodes_of(node["python_schema"]))
                classes = [each["cls"] for each in checks if each["type"] == "is-instance"][:1]
                for member in self._members(node["json_schema"]):
                    yield _Member(member.node, tuple(classes), False) if classes else member
            case "function-before" | "function-after" | "function-wrap":
                for member in self._members(node["schema"]):
                    yield replace(member, has_validator=bool(member.classes))
            case "literal":
                yield from (_Member(node, (type(each),), False) for each in node["expected"])
            case _ if "schema" in node and "cls" not in node:  # such as a default
                yield from self._members(node["schema"])
            case _:
                yield _Member(node, _classes_of(node), False)


def _classes_of(node: Schema) -> tuple[type, ...]:
    if node["type"] == "call":  # a named tuple, in earlier releases of pydantic
        kind: Any = node["function"]
    else:
        kind = _CLASSES.get(node["type"]) or node.get("cls")
    return (class_without_parameters(kind),) if isinstance(kind, type) else ()


def _parts(member: _Member) -> Iterator[tuple[Step, Schema]]:
    """Yields the schemas of the items, keys, values or fields of `member`."""
    node = member.node
    match node["type"]:
        case "model" | "dataclass":
            owner = class_without_parameters(node["cls"])
            yield from (((owner, name), each) for name, each in _fields(node))
        case "typed-dict":
            yield (KEY, None), {"type": "str"}
            yield from (((VALUE, name), each) for name, each in node["fields"].items())
        case "named-tuple" | "call":
            fields = node.get("fields") or node.get("arguments_schema", {}).get("arguments_schema")
            yield from (((ITEM, at), each["schema"]) for at, each in enumerate(fields or ()))
        case "tuple":
            is_variadic = "variadic_item_index" in node
            for at, each in enumerate(node[ITEM]):
                yield (ITEM, None if is_variadic else at), each
        case _:
            yield from (((name, None), node[name]) for name in (ITEM, KEY, VALUE) if name in node)
            if node.get(KEY, {}).get("type") == "nullable":  # only as a key is None stored as text
                yield (KEY, None), {"type": "none"}


def _fields(node: Schema) -> Iterator[tuple[str, Schema]]:
    """Yields the names and schemas of the fields of a model or dataclass."""
    inner = node["schema"]
    if node.get("root_model"):
        yield "root", inner
        return
    while "fields" not in inner and "schema" in inner:  # the validators of the whole class
        inner = inner["schema"]
    fields = inner.get("fields", {})
    yield from fields.items() if isinstance(fields, Mapping) else ((x["name"], x) for x in fields)
    if "extras_schema" in inner:
        yield EXTRAS, {"type": "dict", VALUE: inner["extras_schema"]}
