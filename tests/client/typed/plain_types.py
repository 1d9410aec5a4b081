"""Types without validators, serializers and `Any`, whose values look alike in JSON."""

import re
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from fractions import Fraction
from ipaddress import IPv4Address
from math import inf
from pathlib import Path
from typing import Literal, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

from pydantic import AnyUrl, BaseModel, RootModel, create_model


class Color(Enum):
    RED = "red"
    SEVEN = 7


class Size(StrEnum):
    SMALL = "red"


class Level(IntEnum):
    SEVEN = 7


@dataclass(frozen=True)
class Left:
    a: int


class Right(BaseModel, frozen=True):
    a: int


class Pair(NamedTuple):
    a: int


MOMENT = datetime(2027, 1, 2, tzinfo=UTC)
TEXTS = (
    *("", "red", "7", "007", "7.0", "true", "a//b/", "UTC", "10.0.0.1", "https://example.com"),
    *("2027-01-02", "2027-01-02T00:00:00Z", "03:04:00", "PT7S", str(UUID(int=7)), "**********"),
)
LEAVES = {
    str: TEXTS,
    bytes: (b"", b"red", b"7"),
    int: (0, 1, 7, 2**70),
    float: (0.5, 7.0, 1e100, inf),
    bool: (True, False),
    complex: (7 + 0j, 1j),
    Decimal: (Decimal(7), Decimal("19.99"), Decimal("1E+30")),
    Fraction: (Fraction(7), Fraction(1, 3)),
    UUID: (UUID(int=7), UUID(int=8)),
    datetime: (MOMENT, MOMENT.replace(tzinfo=None), MOMENT + timedelta(hours=3)),
    date: (MOMENT.date(),),
    time: (time(3, 4),),
    timedelta: (timedelta(seconds=7),),
    Path: (Path("red"), Path("7")),
    IPv4Address: (IPv4Address("10.0.0.1"),),
    AnyUrl: (AnyUrl("https://example.com"),),
    re.Pattern: (re.compile("red"),),
    ZoneInfo: (ZoneInfo("UTC"),),
    Literal["red", 7]: ("red", 7),
    Color: tuple(Color),
    Size: tuple(Size),
    Level: tuple(Level),
    Left: (Left(7),),
    Right: (Right(a=7),),
    Pair: (Pair(7),),
}
"""Hashable types, each with some of its values."""


def _dataclass(kind):
    made = make_dataclass("Box", [("a", kind)])
    return made, lambda items: made(items[0])


def _model(kind):
    made = create_model("Model", a=(kind, ...))
    return made, lambda items: made.model_construct(a=items[0])


def _named_tuple(kind):
    class Row(NamedTuple):
        a: kind

    return Row, lambda items: Row(items[0])


def _by_name(items):
    return dict(zip("abc", items, strict=False))


CONTAINERS = {
    "list": lambda kind: (list[kind], list),
    "sequence": lambda kind: (Sequence[kind], list),
    "deque": lambda kind: (deque[kind], deque),
    "tuple": lambda kind: (tuple[kind, ...], tuple),
    "pair": lambda kind: (tuple[int, kind], lambda items: (7, items[0])),
    "dict": lambda kind: (dict[str, kind], _by_name),
    "mapping": lambda kind: (Mapping[str, kind], _by_name),
    "ordered": lambda kind: (OrderedDict[str, kind], lambda items: OrderedDict(_by_name(items))),
    "typed dict": lambda kind: (TypedDict("Form", {"a": kind}), lambda items: {"a": items[0]}),
    "root": lambda kind: (RootModel[kind], lambda items: RootModel[kind].model_construct(items[0])),
    "dataclass": _dataclass,
    "model": _model,
    "named tuple": _named_tuple,
}
"""For a type, each returns a container type, and a function that fills one from a list."""
OF_HASHABLES = {
    "set": lambda kind: (set[kind], set),
    "frozenset": lambda kind: (frozenset[kind], frozenset),
    "set of tuples": lambda kind: (set[tuple[kind, int]], lambda items: {(x, 7) for x in items}),
    "keys": lambda kind: (dict[kind, int], lambda items: dict.fromkeys(items, 7)),
    "counter": lambda kind: (Counter[kind], Counter),
    "defaults": lambda kind: (
        defaultdict[kind, int],
        lambda items: defaultdict(int, dict.fromkeys(items, 7)),
    ),
}


def draw(random, depth):
    """Returns a type that nests up to `depth` others, and a function that draws its values."""
    shape = random.choice(["leaves", "hashables", "container", "container", "union", "union"])
    if depth == 0 or shape == "leaves":
        return _draw_leaves(random)
    if shape == "union":
        (one, draw_one), (other, draw_other) = draw(random, depth - 1), draw(random, depth - 1)
        return one | other, lambda: draw_one() if random.random() < 0.5 else draw_other()
    item, draw_item = _draw_leaves(random) if shape == "hashables" else draw(random, depth - 1)
    containers = OF_HASHABLES if shape == "hashables" else CONTAINERS
    kind, fill = random.choice(list(containers.values()))(item)
    return kind, lambda: fill([draw_item() for _ in range(random.randint(1, 3))])


def _draw_leaves(random):
    first, *others = random.sample(list(LEAVES), random.choice([1, 2, 2, 3]))
    kind, values = first, [LEAVES[each] for each in (first, *others)]
    for each in others:
        kind |= each
    if random.random() < 0.2:
        kind, values = kind | None, [*values, (None,)]
    return kind, lambda: random.choice(random.choice(values))
