"""Compares a value with what its stored bytes read back as.

`==` would not do: a class may lack it, or leave fields out, and a model compares its private
attributes, which are never stored. So this module compares classes and fields. `Comparison` finds
any difference, and `LossCheck` only those that are more than a conversion.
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
_DECLARE_THE_CLASS: Final = (
    "declare its exact type, and give the classes of a union a `Literal` field"
    " that tells them apart"
)
_WITHOUT_INIT: Final = (
    "a field with init=False is stored only if it has a default and needs no conversion"
)
_SEQUENCES: Final = (list, tuple, deque)
_REPR: Final = reprlib.Repr()
_REPR.maxother = _REPR.maxstring = 150  # enough for a datetime with its time zone


@dataclass(slots=True)
class Difference:
    """A part of a value that would not read back as it was written."""

    written: object
    read: object
    path: str = ""
    """The way from the whole value to this part, such as `.lines[2].price`."""
    advice: str = ""

    def __str__(self) -> str:
        part = f"the field `{self.path.removeprefix('.')}`" if self.path else "the value"
        problem = f"{part} is {_shown(self.written)}, but would read back as {_shown(self.read)}"
        return f"{problem}; {self.advice}" if self.advice else problem


def _shown(value: object) -> str:
    if value is _MISSING:
        return "missing"
    if field_names(value) is not None or isinstance(value, Iterator):
        return f"a {type(value).__name__}"
    return f"{_REPR.repr(value)} ({type(value).__name__})"


class Comparison:
    """One comparison of a written value with the value that was read back."""

    def __init__(self, shape: Shape, *, may_iterate: bool = False) -> None:
        """With `may_iterate`, iterators are used up. Otherwise they count as different."""
        self._may_iterate = may_iterate
        self._shape = shape
        self._excluded = shape.excluded
        self._visited: set[tuple[int, int]] = set()
        """The pairs of objects without `==` that were compared. They may refer to each other."""

    def difference(self, written: Any, read: Any) -> Difference | None:
        """Returns the first difference, or None if `read` is as good as `written`."""
        if written is read:
            return None
        if type(written) in _SIMPLE and type(read) in _SIMPLE and written == read:
            return None
        if type(written) is not type(read) and self._changes_class(written, read):
            return Difference(written, read, advice=_DECLARE_THE_CLASS)
        names = field_names(written)
        if names is not None:
            return self._of_fields(written, read, names)
        return self._of_contents(written, read)

    def _changes_class(self, written: object, read: object) -> bool:
        return _has_fields(written) != _has_fields(read) or _are_rival_classes(written, read)

    def _of_contents(self, written: Any, read: Any) -> Difference | None:
        for kind in _SEQUENCES:
            if isinstance(written, kind) and isinstance(read, kind):
                return self._of_sequences(written, read)
        if isinstance(written, Mapping) and isinstance(read, Mapping):
            return self._of_mappings(written, read)
        if isinstance(written, Set) and isinstance(read, Set):
            return self._of_sets(written, read)
        if isinstance(read, Iterator):  # pydantic reads an `Iterable` lazily
            return self._of_iterators(written, read)
        if type(written) is type(read) and _lacks_equality(type(written)):
            return self._of_plain_objects(written, read)
        return None if _are_equal(written, read) else Difference(written, read)

    def _of_iterators(self, written: Any, read: Iterator[object]) -> Difference | None:
        if not self._may_iterate:
            return Difference(written, read)
        return self.difference(list(written), list(read))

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


class LossCheck(Comparison):
    """A comparison that allows conversions, and finds only a lost class, field, key or item."""

    def difference(self, written: Any, read: Any) -> Difference | None:
        """Returns the first loss, or None if `read` has none."""
        if read is _MISSING and written is not _MISSING:
            return Difference(written, read)
        if isinstance(read, Iterator):
            return _loss_of_iterator(written, read)
        if _has_fields(written) != _has_fields(read) and not self._changes_class(written, read):
            return None  # such as a model in `Any`, which becomes a dict
        return super().difference(written, read)

    def _changes_class(self, written: object, read: object) -> bool:
        """A class may become a dict or a string, unless a union has chosen its wrong member."""
        if _are_rival_classes(written, read):
            return True
        members = self._shape.union_members
        is_mistaken = isinstance(written, members) != isinstance(read, members)
        return is_mistaken and not _are_equal(written, read)

    def _of_contents(self, written: Any, read: Any) -> Difference | None:
        if isinstance(written, _SEQUENCES) and isinstance(read, _SEQUENCES):
            return self._of_sequences(written, read)
        if isinstance(written, Mapping) and isinstance(read, Mapping):
            return self._of_mappings(written, read)
        if isinstance(written, Set) and isinstance(read, Set):
            return self._of_sets(written, read)
        return None

    def _of_sequences(self, written: Collection[Any], read: Collection[Any]) -> Difference | None:
        """A validator may drop items at either end. That is no loss if the others are intact."""
        count, items, compare = min(len(written), len(read)), list(written), super()._of_sequences
        found = compare(items[:count], list(read)[:count])
        if 0 < count < len(items):
            found = found or compare(items[-count:], read)
        exact = Comparison(self._shape).difference
        is_kept = (any(exact(item, each) is None for item in items) for each in read)
        return found if found is None or len(read) == len(items) or not all(is_kept) else None

    def _of_sets(self, written: Set[Any], read: Set[Any]) -> Difference | None:
        """Members may be converted, and several may become one."""
        converted = read - written or read
        for member in written - read:
            if all(self.difference(member, each) for each in converted):
                return Difference(written, read, advice=_DECLARE_THE_CLASS)
        return None

    def _of_attributes(
        self, written: object, read: object, names: Sequence[str]
    ) -> Difference | None:
        """A field that was not stored reads back as its default, which is no conversion."""
        is_unknown = type(read) in self._shape.dataclasses_with_serializer
        stored = () if is_unknown else getattr(read, "__pydantic_fields_set__", names)
        for name in names:
            lacks_init = (type(written), name) in self._shape.fields_without_init
            if lacks_init or name not in stored:
                found = Comparison(self._shape)._of_attributes(written, read, [name])
                if found is not None:
                    found.advice = (
                        _WITHOUT_INIT if lacks_init else "a serializer must keep the field"
                    )
                    return found
        return super()._of_attributes(written, read, names)

    def _of_mappings(
        self, written: Mapping[Any, Any], read: Mapping[Any, Any]
    ) -> Difference | None:
        """Keys may be converted, as 1 is to "1". Such keys keep their order."""
        excluded = self._excluded.get(dict, ())
        keys = {key: key for key in read}
        converted = (key for key in read if key not in written)
        for key, value in written.items():
            if key not in keys and key in excluded:
                continue
            match = keys[key] if key in keys else next(converted, _MISSING)
            found = self.difference(value, _MISSING if match is _MISSING else read[match])
            if found := found or self.difference(key, match):
                return _within(f"[{key!r}]", found)
        return None


def _loss_of_iterator(written: object, read: Iterator[object]) -> Difference | None:
    """Pydantic reads an `Iterable` as an iterator, even if a union has a better member."""
    advice = "declare a list instead of an `Iterable`"
    if not isinstance(written, Iterator):
        return Difference(written, read, advice=advice)
    count = sum(1 for _ in read)
    if getattr(written, "index", count) != count:  # pydantic's iterators count what they yield
        return Difference(written, read, advice=f"its items were already taken: {advice}")
    return None


def _within(step: str, difference: Difference) -> Difference:
    difference.path = step + difference.path
    return difference


def _extra_fields(model: object) -> Mapping[str, object]:
    return getattr(model, "__pydantic_extra__", None) or {}


def _has_fields(value: object) -> bool:
    return field_names(value) is not None


def _are_rival_classes(written: object, read: object) -> bool:
    """Returns whether the values have two different models, enums or named tuples as classes."""
    if _has_fields(written) and _has_fields(read):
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
    if isinstance(written, float) and read is None:
        return not isfinite(written)  # a documented exception
    return bool(written != written and read != read)  # noqa: PLR0124 - both are NaN


def _have_equal_elements(written: Any, read: Any) -> bool:
    if hasattr(written, "equals") and written.equals(read):
        return True
    both_are_nan = (written != written) & (read != read)  # noqa: PLR0124
    return bool(((written == read) | both_are_nan).all(axis=None))
