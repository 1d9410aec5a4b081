"""Draws types for `Codec.of`, and values of those types, from a seed."""

from collections.abc import Callable
from dataclasses import field, make_dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, StrEnum
from functools import partial
from itertools import count
from random import Random
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID

import pydantic
from pydantic import AfterValidator, Field, create_model

NAMES = ("a", "b", "c")
"""So few that the classes of a union often look alike, and that aliases meet names."""
DEPTH = 3


class Color(Enum):
    RED = "red"
    BLUE = "blue"


class Size(StrEnum):
    SMALL = "small"


class Drawn(NamedTuple):
    """A type, and a function that draws one of its values."""

    kind: Any
    value: Callable[[], Any]


MOMENT = datetime(2027, 1, 2, tzinfo=UTC)
ATHENS = timezone(timedelta(hours=2))
LEAVES = (
    (int, (0, 9, 10, -3, 2**70)),
    (float, (0.5, 1e100, 2, -0.0)),
    (str, ("", "red", "Tea", "7", "é\n")),
    (bool, (True, False)),
    (bytes, (b"", b"tea")),
    (Decimal, (Decimal("0.10"), Decimal(7))),
    (UUID, (UUID(int=7), UUID(int=8))),
    (datetime, (MOMENT, MOMENT.replace(tzinfo=None), MOMENT.astimezone(ATHENS))),
    (Color, tuple(Color)),
    (Size, tuple(Size)),
    (Any, (1, "tea", None, (1, 2), MOMENT)),
    (Annotated[str, AfterValidator(str.lower)], ("tea", "Tea")),
    (Annotated[int, AfterValidator(lambda cents: 100 * cents)], (0, 0, 5)),
)  # fmt: skip


class TypeDrawer:
    """Draws nested types."""

    def __init__(self, seed: int) -> None:
        self._random = Random(seed)
        self._numbers = count()

    def draw(self, depth: int = DEPTH) -> Drawn:
        """Returns a type that nests up to `depth` others."""
        classes = [self._dataclass, self._model, self._typed_dict]
        others = [self._leaf, self._leaf, self._union, self._container, self._set]
        if depth == 0:
            return self._leaf(0)
        return self._random.choice(classes if depth == DEPTH else classes + others)(depth - 1)

    def _leaf(self, _depth: int) -> Drawn:
        kind, values = self._random.choice(LEAVES)
        return Drawn(kind, partial(self._random.choice, values))

    def _union(self, depth: int) -> Drawn:
        one, other = self.draw(depth), self.draw(depth)
        if self._random.random() < 0.5:
            fields, has_tags = self._fields(depth), self._random.random() < 0.5
            one, other = (self._dataclass_of(fields | self._tag(has_tags)) for _ in range(2))
        options = one.value, other.value, lambda: None
        return Drawn(one.kind | other.kind | None, partial(self._call_one_of, options))

    def _call_one_of(self, functions: tuple[Callable[[], Any], ...]) -> Any:
        return self._random.choice(functions)()

    def _tag(self, is_wanted: bool) -> dict[str, Drawn]:
        tag = self._name()
        return {"tag": Drawn(Literal[tag], lambda: tag)} if is_wanted else {}

    def _container(self, depth: int) -> Drawn:
        item = self.draw(depth)
        some = partial(self._some, item)
        return self._random.choice(
            [
                Drawn(list[item.kind], some),
                Drawn(tuple[item.kind, ...], lambda: tuple(some())),
                Drawn(dict[str, item.kind], lambda: dict(zip("zyx", some(), strict=False))),
                Drawn(dict[int, item.kind], lambda: dict(enumerate(some()))),
            ]
        )

    def _set(self, _depth: int) -> Drawn:
        item, kind = self._leaf(0), self._random.choice((set, frozenset))
        return Drawn(kind[item.kind], lambda: kind(self._some(item)))

    def _some(self, item: Drawn) -> list[Any]:
        return [item.value() for _ in range(self._random.randrange(4))]

    def _name(self) -> str:
        return f"Class{next(self._numbers)}"

    def _fields(self, depth: int) -> dict[str, Drawn]:
        names = self._random.sample(NAMES, self._random.randint(1, len(NAMES)))
        return {name: self.draw(depth) for name in names}

    def _dataclass(self, depth: int) -> Drawn:
        return self._dataclass_of(self._fields(depth))

    def _dataclass_of(self, fields: dict[str, Drawn]) -> Drawn:
        random, specifications = self._random, []
        for name, each in fields.items():
            default = each.value()
            without_init = field(init=False, default_factory=lambda default=default: default)
            specifications.append(
                (name, each.kind, random.choice([field(), field(), without_init]))
            )
        kind = make_dataclass(self._name(), specifications, slots=random.random() < 0.3)
        if random.random() < 0.2:
            kind = pydantic.dataclasses.dataclass(kind)
        subclass = make_dataclass(self._name(), [("more", int, 0)], bases=(kind,))
        return Drawn(kind, partial(self._instance, kind, subclass, fields))

    def _model(self, depth: int) -> Drawn:
        fields = self._fields(depth)
        aliases = self._random.sample([*NAMES, "_id", None, None, None], len(fields))
        declared = {
            name: (each.kind, Field(alias=alias))
            for (name, each), alias in zip(fields.items(), aliases, strict=True)
        }
        kind = create_model(self._name(), **declared)
        subclass = create_model(self._name(), __base__=kind)
        return Drawn(kind, partial(self._instance, kind, subclass, fields))

    def _instance(self, kind: type, subclass: type, fields: dict[str, Drawn]) -> Any:
        """Assigns the fields, so that no validator runs."""
        chosen = subclass if self._random.random() < 0.05 else kind
        is_model = issubclass(chosen, pydantic.BaseModel)
        instance = chosen.model_construct() if is_model else object.__new__(chosen)
        for name, each in fields.items():
            setattr(instance, name, each.value())
        return instance

    def _typed_dict(self, depth: int) -> Drawn:
        fields = self._fields(depth)
        kind = TypedDict(self._name(), {name: each.kind for name, each in fields.items()})
        return Drawn(kind, lambda: {name: fields[name].value() for name in sorted(fields)})
