"""Random values of random types keep their classes and fields in storage, or are refused.

Release 0.13.0 is the reference for what must not be refused, and for what is already stored.
"""

from collections import Counter
from contextlib import suppress
from dataclasses import is_dataclass

import pytest
from pydantic import BaseModel, TypeAdapter

from kvstore import Codec, InvalidArgument
from tests.client.typed.drawn_types import TypeDrawer

TYPES, VALUES = 60, 6


def stored_by_0_13_0(adapter, value):
    """Returns the bytes that release 0.13.0 stored and the value that it read, or None."""
    with suppress(ValueError, TypeError):
        data = adapter.dump_json(value, by_alias=False, round_trip=True, warnings="error")
        return data, adapter.validate_json(data, by_name=True)
    return None


def check_refusal(message, value, released):
    """A refusal that release 0.13.0 did not make must be needed, and must name the field."""
    if released is not None:
        assert released[1] != value, message
        assert "the field `" in message or type(released[1]) is not type(value)


def skeleton(value):
    """Returns the classes and fields in `value`, without the leaves, which may be converted."""
    if isinstance(value, BaseModel) or is_dataclass(value):
        fields = getattr(value, "__dataclass_fields__", None) or type(value).model_fields
        return [(type(value), {name: skeleton(getattr(value, name)) for name in fields})]
    parts = value.values() if isinstance(value, dict) else value
    is_container = isinstance(value, dict | list | tuple)
    return (
        sorted((each for part in parts for each in skeleton(part)), key=repr)
        if is_container
        else []
    )


def judge(codec, adapter, value):
    """Asserts what must hold for `value`, and returns what has become of it."""
    released = stored_by_0_13_0(adapter, value)
    was_correct = released is not None and released[1] == value
    if released is not None:
        read = codec.decoded("key", released[0])
        assert read == value or not was_correct
        assert codec._is_spelling_of(released[0], codec._encoded_condition(read))
    try:
        data = codec.encoded("value", value)
    except InvalidArgument as refusal:
        check_refusal(str(refusal), value, released)
        return "refused"
    read = codec.decoded("key", data)
    if read != value:
        assert not was_correct
        assert skeleton(read) == skeleton(value)
        assert codec.decoded("key", codec.encoded("value", read)) == read
        return "converted"
    return "stored as before" if was_correct else "stored whole"


@pytest.mark.slow
@pytest.mark.parametrize("first_seed", [0, 1000])
def test_a_value_reads_back_as_it_was_written_or_is_refused(first_seed):
    outcomes = Counter()
    for seed in range(first_seed, first_seed + TYPES):
        drawn = TypeDrawer(seed).draw()
        codec, adapter = Codec.of(drawn.kind), TypeAdapter(drawn.kind)
        outcomes.update(judge(codec, adapter, drawn.value()) for _ in range(VALUES))
    assert outcomes.keys() == {"refused", "converted", "stored as before", "stored whole"}
