"""A fence stays what it is on each way by which a holder may hand it to another process."""

import copy
import dataclasses
import pickle

import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore import Codec, Fence, InvalidArgument
from kvstore.codec.change import INTEGER_MAX

NAMES, TOKENS = st.text(min_size=1).map(str.encode), st.integers(1, INTEGER_MAX)
FENCES = st.builds(Fence, NAMES, TOKENS, st.just(True), st.booleans()) | st.builds(
    Fence, NAMES, TOKENS, st.just(False), st.just(True)
)


@dataclasses.dataclass
class Job:
    fence: Fence


MODEL, CODEC = pydantic.TypeAdapter(Job), Codec.of(Job)
WAYS = {
    "text": lambda fence: Fence.from_text(fence.to_text()),
    "a line of a file": lambda fence: Fence.from_text(f"{fence.to_text()}\r\n".encode()),
    "pickle": lambda fence: pickle.loads(pickle.dumps(fence)),
    "copy": copy.deepcopy,
    "its fields": lambda fence: Fence(**dataclasses.asdict(fence)),
    "pydantic": lambda fence: MODEL.validate_json(MODEL.dump_json(Job(fence))).fence,
    "a codec": lambda fence: CODEC.decode(CODEC.encode(Job(fence))).fence,
}


@given(FENCES)
def test_a_fence_arrives_unchanged(fence):
    assert {name: way(fence) for name, way in WAYS.items()} == dict.fromkeys(WAYS, fence)


def test_the_text_of_each_kind_of_fence_is_stable():
    fences = [Fence(b"\xffa", 7), Fence(b"\xffa", 7, True, False), Fence(b"\xffa", 7, True, True)]
    texts = ["plain-7-ff61", "exact-7-ff61", "recorded-7-ff61"]
    assert [each.to_text() for each in fences] == texts


@pytest.mark.parametrize("text", [None, "", "7", b"\xff", "exact-7-", "exact-7-6a6", "later-7-6a"])
def test_other_text_is_refused_with_advice(text):
    with pytest.raises(InvalidArgument, match="KVSTORE_LOCK_FENCE"):
        Fence.from_text(text)


@pytest.mark.parametrize(
    "state",
    [b"](C\x01aK\x03e", b"}(\x8c\x04lockC\x01a\x8c\x05tokenK\x03u"],
    ids=["source", "wheel"],
)
def test_a_pickle_of_release_0_16_is_a_hand_made_fence(state):
    stored = b"\x80\x04\x8c\x14kvstore.codec.change\x8c\x05Fence\x93)\x81" + state + b"b."
    assert pickle.loads(stored) == Fence(b"a", 3)
