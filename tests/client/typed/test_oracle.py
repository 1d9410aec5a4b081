"""`Codec.of` accepts a value of a plain type if, and only if, the value reads back equal.

A plain type has no validators, serializers or `Any`. Pydantic's own round trip is the oracle.
"""

from collections import deque
from collections.abc import Mapping, Sequence, Set
from dataclasses import is_dataclass, make_dataclass
from decimal import Decimal
from enum import Enum
from itertools import permutations
from random import Random
from typing import Annotated, Any
from uuid import UUID

import pytest
from pydantic import AfterValidator, BaseModel, PlainSerializer, TypeAdapter
from pydantic_core import to_jsonable_python

from kvstore import Codec, InvalidArgument
from tests.client.typed.plain_types import CONTAINERS, LEAVES, MOMENT, OF_HASHABLES, Left, draw

UNREADABLE = object()


def keeps_its_text(written, read):
    """Exception 1: a str may become another member of its union that has the same text."""
    return type(written) is str and to_jsonable_python(read, fallback=str) == written


def is_equal_in_another_class(written, read):
    """Exception 2: members of two enums, or two named tuples, are refused although they compare
    equal, because the class is their meaning."""
    are_enums = isinstance(written, Enum) and isinstance(read, Enum)
    are_rows = hasattr(written, "_fields") and hasattr(read, "_fields")
    return (are_enums or are_rows) and type(written) is not type(read)


def is_whole(written, read):
    """Returns whether `read` equals `written`, with the two exceptions."""
    if is_equal_in_another_class(written, read):
        return False
    if isinstance(written, BaseModel) or is_dataclass(written):
        return type(written) is type(read) and is_whole(vars(written), vars(read))
    for kind in (list, tuple, deque):
        if isinstance(written, kind):
            is_alike = isinstance(read, kind) and len(written) == len(read)
            return is_alike and all(map(is_whole, written, read))
    if isinstance(written, Mapping):
        return isinstance(read, Mapping) and is_whole([*written.items()], [*read.items()])
    if isinstance(written, Set):
        return isinstance(read, Set) and all(any(is_whole(x, y) for y in read) for x in written)
    return written == read or keeps_its_text(written, read)


def round_trip(adapter, value):
    try:
        return adapter.validate_json(adapter.dump_json(value, round_trip=True, warnings=False))
    except ValueError, TypeError, ArithmeticError:
        return UNREADABLE


def is_accepted(codec, value):
    try:
        codec.encoded("value", value)
    except InvalidArgument:
        return False
    return True


def misjudged(kind, values):
    """Describes those of `values` that the codec of `kind` wrongly accepts or refuses."""
    codec, adapter = Codec.of(kind), TypeAdapter(kind)
    for value in values:
        if is_accepted(codec, value):
            if not is_whole(value, read := codec.decode(codec.encode(value))):
                yield f"{kind} accepts {value!r}, which reads back as {read!r}"
        elif (read := round_trip(adapter, value)) == value and is_whole(value, read):
            yield f"{kind} refuses {value!r}"


def test_each_union_of_two_types():
    wrong = [
        each
        for one, other in permutations(LEAVES, 2)
        for each in misjudged(one | other, (*LEAVES[one], *LEAVES[other]))
    ]
    assert not wrong, "\n".join(wrong)


def test_a_value_of_another_type_is_accepted_if_it_reads_back_equal():
    values = [each for group in LEAVES.values() for each in group]
    wrong = [each for kind in LEAVES for each in misjudged(kind, values) if " refuses " in each]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(("kind", "declared"), [(Decimal, Decimal(1)), (float | str, 1.0)])
def test_an_int_may_stand_for_an_equal_number_of_the_declared_type(kind, declared):
    row = make_dataclass("Row", [("price", kind)])
    codec = Codec.of(row)
    assert codec.decode(codec.encode(row(1))) == row(declared)


@pytest.mark.parametrize("name", CONTAINERS | OF_HASHABLES)
def test_a_union_in_each_container_and_a_union_of_containers(name):
    container, wrong = (CONTAINERS | OF_HASHABLES)[name], []
    for one, other in permutations([str, *Random(name).sample(list(LEAVES), 4)], 2):
        values = [*LEAVES[one], *LEAVES[other]]
        kind, fill = container(one | other)
        wrong += misjudged(kind, [fill(values[at : at + 3]) for at in range(len(values))])
        (first, _), (second, fill) = container(one), container(other)
        wrong += misjudged(first | second, [fill([each]) for each in LEAVES[other]])
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("first_seed", range(0, 10_000, 250))
def test_drawn_types(first_seed):
    wrong = []
    for seed in range(first_seed, first_seed + 250):
        kind, draw_value = draw(Random(seed), depth=3)
        wrong += misjudged(kind, [draw_value() for _ in range(8)])
    assert not wrong, "\n".join(wrong)


CONVERTED = [
    *((Any, each) for values in LEAVES.values() for each in values),
    (Sequence[int], (1, 2)),
    (Sequence[int] | str, (1, 2)),
    (dict[str, str] | dict[str, Any], {"id": UUID(int=7)}),
    (Annotated[str, AfterValidator(str.lower)] | int, "Tea"),
    (Annotated[Left, PlainSerializer(vars)], Left(7)),
    (Annotated[type(MOMENT), PlainSerializer(lambda at: at.date().isoformat())], MOMENT),
]
"""Values that are accepted, although they read back unequal."""


def test_the_unions_of_one_field_do_not_make_another_field_refuse():
    unions = [
        (f"union_{number}", one | other | list[int] | tuple[int, ...] | dict[str, int] | None, None)
        for number, (one, other) in enumerate(zip(LEAVES, [str] * len(LEAVES), strict=True))
    ]
    kinds = {kind: make_dataclass("Row", [("a", kind), *unions]) for kind, _ in CONVERTED}
    codecs = {kind: Codec.of(row) for kind, row in kinds.items()}
    refused = [
        (kind, value)
        for kind, value in CONVERTED
        if is_accepted(Codec.of(kind), value) and not is_accepted(codecs[kind], kinds[kind](value))
    ]
    assert refused == []
    assert all(is_accepted(Codec.of(kind), value) for kind, value in CONVERTED if kind is not Any)
