"""Compares a value with what its stored bytes read back as.

`==` would not do: a class may lack it, or leave fields out, and a model compares its private
attributes, which are never stored. So this module compares classes and fields.
"""

from __future__ import annotations

import reprlib
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from enum import Enum
from inspect import ismemberdescriptor
from math import isfinite
from typing import Any, Final
from uuid import UUID

from kvstore.client.typed.shape import (
    Shape,
    attribute_getter,
    class_without_parameters,
    field_names,
)

_MISSING: Final = object()
_SIMPLE: Final = frozenset({str, int, float, bool, bytes, type(None), Decimal, UUID, datetime})


@dataclass(slots=True)
class Difference:
    """A part of a value that would not read back as it was written."""

    written: object
    read: object
    path: str = ""
    """The way from the whole value to this part, such as `.lines[2].price`."""
    is_unstored: bool = False
    """Whether the part is in a field that has `init=False` and no default."""

    def __str__(self) -> str:
        part = f"the field `{self.path.removeprefix('.')}`" if self.path else "the value"
        problem = f"{part} is {_shown(self.written)}, but would read back as {_shown(self.read)}"
        if self.is_unstored:
            return f"{problem}; a field with init=False is stored only if it has a default"
        if type(self.written) is type(self.read):
            return f"{problem}; a validator or a serializer must not change a stored value"
        return (
            f"{problem}; declare its exact type, and give the classes of a union a `Literal` field"
            " that tells them apart"
        )


def _shown(value: object) -> str:
    if value is _MISSING:
        return "missing"
    if field_names(value) is not None:
        return f"a {type(value).__name__}"
    return f"{reprlib.repr(value)} ({type(value).__name__})"


class Comparison:
    """One comparison of a written value with the value that was read back."""

    def __init__(self, shape: Shape) -> None:
        self._excluded = shape.excluded
        self._unstored = shape.unstored
        self._visited: set[tuple[int, int]] = set()
        """The pairs of objects without `==` that were compared. They may refer to each other."""

    def difference(self, written: Any, read: Any) -> Difference | None:
        """Returns the first difference, or None if `read` is as good as `written`."""
        if written is read:
            return None
        if type(written) in _SIMPLE and type(read) in _SIMPLE and written == read:
            return None
        if _have_different_classes(written, read):
            return Difference(written, read)
        names = field_names(written)
        if names is not None:
            return self._of_fields(written, read, names)
        return self._of_contents(written, read)

    def _of_contents(self, written: Any, read: Any) -> Difference | None:
        for kind in (list, tuple, deque):
            if isinstance(written, kind) and isinstance(read, kind):
                return self._of_sequences(written, read)
        if isinstance(written, Mapping) and isinstance(read, Mapping):
            return self._of_mappings(written, read)
        if isinstance(written, Set) and isinstance(read, Set):
            return self._of_sets(written, read)
        if isinstance(read, Iterator):  # pydantic reads an `Iterable` lazily
            return None
        if type(written) is type(read) and _lacks_equality(type(written)):
            return self._of_plain_objects(written, read)
        return None if _are_equal(written, read) else Difference(written, read)

    def _of_fields(self, written: object, read: object, names: Sequence[str]) -> Difference | None:
        excluded = self._excluded.get(class_without_parameters(type(written)))
        if excluded:
            get = attribute_getter(written)
            left_out = {name for name, applies in excluded.items() if applies(get(name, None))}
            names = [name for name in names if name not in left_out]
        found = self._of_attributes(written, read, names)
        if found is None and hasattr(type(written), "__pydantic_extra__"):
            return self._of_mappings(_extra_fields(written), _extra_fields(read))
        return found

    def _of_plain_objects(self, written: object, read: object) -> Difference | None:
        """Compares the public attributes of two objects whose class has no `==`."""
        if isinstance(written, Enum):
            return Difference(written, read)
        if (id(written), id(read)) in self._visited:
            return None
        self._visited.add((id(written), id(read)))
        names = [*getattr(written, "__dict__", ()), *_slots(type(written))]
        return self._of_attributes(written, read, [each for each in names if each[0] != "_"])

    def _of_attributes(
        self, written: object, read: object, names: Sequence[str]
    ) -> Difference | None:
        get_written, get_read = attribute_getter(written), attribute_getter(read)
        for name in names:
            found = self.difference(get_written(name, _MISSING), get_read(name, _MISSING))
            if found is not None:
                found.is_unstored |= (type(written), name) in self._unstored
                return _within(f".{name}", found)
        return None

    def _of_sequences(self, written: Collection[Any], read: Collection[Any]) -> Difference | None:
        if len(written) != len(read):
            return Difference(written, read)
        for index, (one, other) in enumerate(zip(written, read, strict=True)):
            found = self.difference(one, other)
            if found is not None:
                return _within(f"[{index}]", found)
        return None

    def _of_sets(self, written: Set[Any], read: Set[Any]) -> Difference | None:
        if len(written) != len(read):
            return Difference(written, read)
        unmatched = {each: each for each in read}
        for member in written:
            if self._take_match(member, unmatched) is _MISSING:
                return Difference(written, read)
        return None

    def _of_mappings(
        self, written: Mapping[Any, Any], read: Mapping[Any, Any]
    ) -> Difference | None:
        excluded = self._excluded.get(dict, ())
        unmatched = {key: key for key in read}
        for key, value in written.items():
            match = self._take_match(key, unmatched)
            if match is _MISSING and key in excluded:
                continue
            found = self.difference(value, _MISSING if match is _MISSING else read[match])
            if found is not None:
                return _within(f"[{key!r}]", found)
        for key in unmatched:
            if key not in excluded:
                return Difference(_MISSING, read[key], f"[{key!r}]")
        return None

    def _take_match(self, written: object, unmatched: dict[Any, Any]) -> object:
        """Removes and returns the one of the `unmatched` keys that `written` was read back as."""
        candidates: Iterable[object] = [unmatched[written]] if written in unmatched else unmatched
        for candidate in candidates:
            if self.difference(written, candidate) is None:
                return unmatched.pop(candidate)
        return _MISSING


def _within(step: str, difference: Difference) -> Difference:
    difference.path = step + difference.path
    return difference


def _extra_fields(model: object) -> Mapping[str, object]:
    return getattr(model, "__pydantic_extra__", None) or {}


def _have_different_classes(written: object, read: object) -> bool:
    """Returns whether the classes differ where they are part of the value's meaning."""
    if type(written) is type(read):
        return False
    if field_names(written) is not None or field_names(read) is not None:
        return class_without_parameters(type(written)) is not class_without_parameters(type(read))
    if isinstance(written, Enum) and isinstance(read, Enum):
        return True
    return _is_named_tuple(written) and _is_named_tuple(read)


def _lacks_equality(kind: Any) -> bool:
    return kind.__eq__ is object.__eq__


def _slots(kind: type) -> Iterator[str]:
    """Yields the slots of `kind`, including those that it inherits."""
    for each in kind.__mro__:
        yield from (name for name, member in vars(each).items() if ismemberdescriptor(member))


def _is_named_tuple(value: object) -> bool:
    return isinstance(value, tuple) and hasattr(value, "_fields")


def _are_equal(written: Any, read: Any) -> bool:
    """Compares two values that have no parts."""
    try:
        if written == read:
            return True
    except (TypeError, ValueError):  # an array or a data frame compares its elements
        return _have_equal_elements(written, read)
    if isinstance(read, Enum):
        return bool(written == read.value)
    if isinstance(written, datetime) and isinstance(read, datetime):
        return _are_same_moment(written, read)
    if isinstance(written, float) and read is None:
        return not isfinite(written)  # a documented exception
    return bool(written != written and read != read)  # noqa: PLR0124 - both are NaN


def _have_equal_elements(written: Any, read: Any) -> bool:
    if hasattr(written, "equals") and written.equals(read):
        return True
    both_are_nan = (written != written) & (read != read)  # noqa: PLR0124
    return bool(((written == read) | both_are_nan).all(axis=None))


def _are_same_moment(written: datetime, read: datetime) -> bool:
    """`==` is false for a time in the hour that repeats when daylight saving time ends."""
    if written.utcoffset() is None or read.utcoffset() is None:
        return False
    return not written - read
