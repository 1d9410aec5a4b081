"""An overlay reads like an engine that got the same writes, and leaves its base unchanged."""

from hypothesis import given
from hypothesis import strategies as st

from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.storage.engine.overlay import OverlayEngine
from tests.storage.engine.contents import everything, put_all

KEYS = st.text("abc", min_size=1, max_size=3).map(str.encode)
VALUES = st.binary(max_size=4)
CHANGES = st.one_of(
    st.tuples(st.just("put"), st.tuples(KEYS, VALUES)),
    st.tuples(st.just("delete"), st.tuples(KEYS)),
    st.tuples(st.just("delete_range"), st.tuples(KEYS, KEYS).map(sorted)),
)
LIMITS = st.fixed_dictionaries(
    {
        "limit": st.integers(1, 6),
        "bytes_max": st.integers(0, 40),
        "keys_only": st.booleans(),
        "reverse": st.booleans(),
    }
)


@given(st.dictionaries(KEYS, VALUES), st.lists(CHANGES), KEYS, st.none() | KEYS, LIMITS)
def test_an_overlay_equals_an_engine_with_the_same_writes(stored, changes, start, end, limits):
    base, model = MemoryEngine(), MemoryEngine()
    put_all(base, stored)
    put_all(model, stored)
    overlay = OverlayEngine(base.view(b"a", b"d"), b"a", b"d")
    for engine in (overlay, model):
        for name, arguments in changes:
            batch = engine.new_batch()
            getattr(batch, name)(*arguments)
            engine.write(batch)

    assert everything(overlay) == everything(model)
    assert overlay.scan(start, end, **limits) == model.scan(start, end, **limits)
    assert overlay.get_many([start, b"z"]) == model.get_many([start, b"z"])
    assert everything(base) == stored
