"""The keys of a standby in the middle of an increment."""

from kvstore.datatools.bulk.rows import Update
from kvstore.datatools.mirror import stored_increment
from kvstore.datatools.mirror.state import MirrorState

SAVED = {b"app/changed": b"1", b"app/deleted": b"1", b"app/same": b"1", b"other": b"1"}


def standby_with_increment(**state) -> dict[bytes, bytes]:
    """The keys of a standby that reaches SAVED once it has applied its stored increment."""
    updates = [Update(b"app/changed", b"0"), Update(b"app/gone", None), Update(b"other", b"1")]
    updates.append(Update(b"app/same", b"1"))
    first, last = map(stored_increment._encode, (updates, [Update(b"app/changed", b"1")]))
    chunks = first[:10], first[10:], last
    fields = {"copy_from": None, "mark": {0: 1}, "stored_chunks": len(chunks), **state}
    return {
        **{key: value for key, value in SAVED.items() if key != b"app/same"},
        **dict.fromkeys((b"app/changed", b"app/gone", b"other"), b"before the increment"),
        **{b".kvstore-mirror/9%012d" % number: each for number, each in enumerate(chunks)},
        b".kvstore-mirror": MirrorState(owner="mirror", source="c1", **fields).encode(),
    }
