"""Invalid arguments for every client operation, each with the expected error message."""

from collections.abc import Iterable
from typing import Any, Final

from kvstore import Append, Compare, Fence, Get, Put
from kvstore.codec.tokens import (
    Cursor,
    WatchCursor,
    encode_cursor,
    encode_session_token,
    encode_watch_cursor,
)
from kvstore.operations.operation import WRITE_TYPES, one_of

Case = tuple[str, tuple[Any, ...], dict[str, Any], str]

K: Final = "{t}key"
TOO_LARGE: Final = bytes((1 << 20) + 1)
HUGE: Final = 10**5000

# The single-key operations, with the arguments that they require besides the key.
SINGLE_KEY_OPERATIONS: Final[dict[str, tuple[Any, ...]]] = {
    "put": ("v",),
    "get": (),
    "exists": (),
    "get_record": (),
    "ttl": (),
    "delete": (),
    "increment": (),
    "append": ("v",),
    "touch": (5,),
}
BAD_KEYS: Final = (
    ("", "key has 0 bytes; the limit is 1 to 4096"),
    (b"", "key has 0 bytes; the limit is 1 to 4096"),
    ("k" * 4097, "key has 4097 bytes; the limit is 1 to 4096"),
    (5, "key must be bytes or str, not int"),
    (None, "key must be bytes or str, not NoneType"),
    (bytearray(b"k"), "key must be bytes or str, not bytearray"),
    ("\ud800", "cannot be encoded as UTF-8"),
)
BAD_TTLS: Final = (
    (0, "ttl is 0; it must be above 0 and at most 3162240000 s"),
    (-1, "ttl is -1"),
    (float("nan"), "ttl is nan"),
    (float("inf"), "ttl is inf"),
    (3162240001, "ttl is 3162240001"),
    (HUGE, "ttl is a number of 16610 bits"),
    ("5", "ttl must be seconds or a timedelta, not str"),
    (True, "ttl must be seconds or a timedelta, not bool"),
)
BAD_REVISIONS: Final = (
    (-1, "if_revision is -1; it must be 0 to 18446744073709551615"),
    (1 << 64, "if_revision is 18446744073709551616"),
    (1.0, "if_revision must be an int, not float"),
    (True, "if_revision must be an int, not bool"),
)
BAD_VALUES: Final = (
    (5, "if_value must be bytes or str, not int"),
    (TOO_LARGE, "if_value has 1048577 bytes; the limit is 1048576"),
)
BAD_FENCES: Final = (
    (("lock", 1), "fence must be a Fence, not tuple"),
    (Fence(b"", 1), "fence's lock has 0 bytes; the limit is 1 to 4096"),
    (Fence(bytes(4097), 1), "fence's lock has 4097 bytes"),
    (Fence(5, 1), "fence's lock must be bytes or str, not int"),  # type: ignore[arg-type]
    (Fence(b"lock", 0), "fence's token is 0; it must be 1 to 9223372036854775807"),
    (Fence(b"lock", 1 << 63), "fence's token is 9223372036854775808"),
    (Fence(b"lock", "1"), "fence's token must be an int, not str"),  # type: ignore[arg-type]
)
BAD_TIMEOUTS: Final = (
    (0, "timeout_s is 0; it must be above 0 and at most 3600"),
    (float("nan"), "timeout_s is nan"),
    ("1", "timeout_s must be a number, not str"),
)
BAD_NUMBERS: Final = (
    (1 << 63, "is 9223372036854775808; it must be -9223372036854775808 to 9223372036854775807"),
    (-(1 << 63) - 1, "is -9223372036854775809"),
    (HUGE, "is a number of 16610 bits"),
    (0.5, "must be an int, not float"),
    (float("nan"), "must be an int, not float"),
    (True, "must be an int, not bool"),
    ("1", "must be an int, not str"),
)
BAD_FLAGS: Final = ((1, "must be True or False, not int"), (None, "must be True or False, not"))


BAD_LEVELS: Final = (
    ("stale", "consistency is 'stale'; say how old: Stale(max_staleness_s=…)"),
    ("eventual", "consistency is 'eventual'; it must be 'linearizable', 'session', Stale(…)"),
    (None, "consistency is None"),
    (5, "consistency is 5"),
)
BAD_RECEIPTS: Final = (((), "receipts must be a list to append to, or None, not tuple"),)
BAD_CURSORS: Final = (
    (5, "cursor must be a str, not int"),
    ("", "the cursor cannot be used: it is damaged, or no cursor at all"),
    ("nonsense", "the cursor cannot be used"),
    (
        encode_cursor(Cursor("elsewhere", b"", None, reverse=False, last=b"k")),
        "the cursor is for cluster elsewhere, not fake-cluster",
    ),
)
BAD_RANGES: Final = tuple(
    (name, bad, message)
    for name in ("prefix", "start", "end")
    for bad, message in (
        (5, f"{name} must be bytes or str, not int"),
        ("\ud800", "cannot be encoded as UTF-8"),
    )
)
BAD_LIMITS: Final = (
    (-1, "limit is -1; it must be 0 or more"),
    (1.5, "limit must be an int or None, not float"),
    (True, "limit must be an int or None, not bool"),
)
BAD_INDEXES: Final = (
    (-1, "min_index is -1; it must be 0 to 18446744073709551615"),
    (1 << 64, "min_index is 18446744073709551616"),
    ("1", "min_index must be an int, not str"),
)
BAD_TOKENS: Final = (
    (5, "token must be a str, not int"),
    ("nonsense", "the session token cannot be used"),
    (encode_session_token("elsewhere", {0: 1}), "the session token is for cluster elsewhere"),
    (encode_session_token("fake-cluster", {99: 1}), "the session token names partition 99"),
)
SCANS: Final = ("scan", "scan_keys", "scan_records")
WATCHES: Final = ("watch", "snapshot_and_watch")


def _watch_cursor(cluster_id: str, revisions: dict[int, int]) -> str:
    return encode_watch_cursor(WatchCursor(cluster_id, b"", None, None, revisions))


BAD_WATCH_CURSORS: Final = (
    *BAD_CURSORS[:3],
    (BAD_CURSORS[3][0], "it is a scan cursor, which only `scan` accepts"),
    (_watch_cursor("elsewhere", {0: 1}), "the cursor is for cluster elsewhere, not fake-cluster"),
    (_watch_cursor("fake-cluster", {99: 1}), "the cursor names partition 99; there are 4"),
)


def _option_cases(
    names: Iterable[str], option: str, table: tuple[tuple[Any, str], ...]
) -> list[Case]:
    """Returns a case for each operation in `names`, which need no other arguments, and each bad
    value of `option`."""
    return [(name, (), {option: bad}, message) for name in names for bad, message in table]


def _single_key_cases(names: str, option: str, table: tuple[tuple[Any, str], ...]) -> list[Case]:
    """Returns a case for each single-key operation in `names` and each bad value of `option`."""
    return [
        (name, (K, *SINGLE_KEY_OPERATIONS[name]), {option: bad}, message)
        for name in names.split()
        for bad, message in table
    ]


CASES: Final[list[Case]] = [
    *(
        (name, (key, *rest), {}, message)
        for name, rest in SINGLE_KEY_OPERATIONS.items()
        for key, message in BAD_KEYS
    ),
    *_single_key_cases(" ".join(SINGLE_KEY_OPERATIONS), "timeout_s", BAD_TIMEOUTS),
    *_single_key_cases("put increment append", "ttl", BAD_TTLS),
    *(("touch", (K, ttl), {}, message) for ttl, message in BAD_TTLS),
    *_single_key_cases("put delete touch", "if_revision", BAD_REVISIONS),
    *_single_key_cases("put delete touch", "if_value", BAD_VALUES),
    *_single_key_cases("put delete increment append touch", "fence", BAD_FENCES),
    *_single_key_cases("put delete", "return_previous", BAD_FLAGS),
    *_single_key_cases("put", "if_absent", BAD_FLAGS),
    *(("increment", (K, number), {}, f"by {message}") for number, message in BAD_NUMBERS),
    *_single_key_cases("increment", "initial", BAD_NUMBERS),
    *_single_key_cases("increment", "min", [each for each in BAD_NUMBERS if each[0] is not None]),
    *_single_key_cases("increment", "max", [each for each in BAD_NUMBERS if each[0] is not None]),
    ("increment", (K,), {"min": 2, "max": 1}, "min is 2; it must not be above max, which is 1"),
    ("put", (K, None), {}, "value must be bytes or str, not NoneType"),
    ("put", (K, TOO_LARGE), {}, "value has 1048577 bytes; the limit is 1048576"),
    ("put", (K, TOO_LARGE), {"ttl": 5}, "value has 1048577 bytes; the limit is 1048576"),
    ("put", (K, "v"), {"if_absent": True, "if_revision": 1}, "if_absent cannot be combined"),
    ("put", (K, "v"), {"if_absent": True, "if_value": "x"}, "if_absent cannot be combined"),
    ("append", (K, TOO_LARGE), {}, "suffix has 1048577 bytes; the limit is 1048576"),
    ("append", (K, 5), {}, "suffix must be bytes or str, not int"),
    *(("get_many", ([K, key],), {}, message) for key, message in BAD_KEYS),
    *(("get_many_records", ([K, key],), {}, message) for key, message in BAD_KEYS),
    ("get_many", (K,), {}, "keys must be a list or another iterable, not str"),
    *(("delete_many", ([K, key],), {}, message) for key, message in BAD_KEYS),
    ("delete_many", (K,), {}, "keys must be a list or another iterable, not str"),
    ("get_many", (5,), {}, "keys must be a list or another iterable, not int"),
    *(
        ("put_many", ({K: "v", key: "v"},), {}, message)
        for key, message in BAD_KEYS
        if not isinstance(key, bytearray)
    ),
    *(("put_many", ({K: "v"},), {"ttl": ttl}, message) for ttl, message in BAD_TTLS),
    ("put_many", ([(K, "v")],), {}, "items must be a mapping, not list"),
    ("put_many", ({K: "v", "k": TOO_LARGE},), {}, "value has 1048577 bytes"),
    *(("apply", (Append(key, "v"),), {}, message) for key, message in BAD_KEYS),
    *(("apply", (Append(K, "v", ttl),), {}, message) for ttl, message in BAD_TTLS),
    *(("apply", (Append(K, "v"),), {"fence": fence}, message) for fence, message in BAD_FENCES),
    *(("apply", (Append(K, "v"),), {"timeout_s": bad}, message) for bad, message in BAD_TIMEOUTS),
    ("apply", (Append(K, "v"),), {"receipts": ()}, BAD_RECEIPTS[0][1]),
    (
        "apply",
        (Get(K),),
        {},
        f"operation must be {one_of(WRITE_TYPES)}, not Get",
    ),
    *(("transaction", ([], [Get(key)]), {}, message) for key, message in BAD_KEYS),  # type: ignore[arg-type]
    *(("transaction", ([], [Put(K, "v", ttl)]), {}, message) for ttl, message in BAD_TTLS),  # type: ignore[arg-type]
    *(("transaction", ([], [Get(K)]), {"fence": fence}, message) for fence, message in BAD_FENCES),
    *(
        ("transaction", ([], [Get(K)]), {"timeout_s": bad}, message)
        for bad, message in BAD_TIMEOUTS
    ),
    ("transaction", ([], [Get(K)] * 1025), {}, "then has 1025 parts; the limit is 1024"),
    ("transaction", ([Compare.value(K, "=~", "v")],), {}, "relation is '=~'"),  # type: ignore[arg-type]
    ("transaction", ([Compare.version(K, "==", HUGE)],), {}, "version is a number of 16610 bits"),
    (
        "transaction",
        ([], [Put(K, "v", return_previous=True)]),
        {},
        "then[0]: return_previous is not supported in a transaction",
    ),
    ("run", (5,), {}, "function is 5"),
    ("update", (K, 5), {}, "function is 5"),
    ("update", (5, len), {}, "key must be bytes or str, not int"),
    *(("update", (K, len), {"ttl": ttl}, message) for ttl, message in BAD_TTLS),
    ("live", (), {"prefix": None}, "prefix must be bytes or str, not NoneType"),
    ("live", (), {"bytes_max": 0}, "bytes_max is 0"),
    ("scan_keys", (), {"separator": ""}, "separator is empty"),
    ("put", (K, "v"), {"if_absent": True, "if_exists": True}, "if_exists cannot be combined"),
    *_single_key_cases("put", "if_exists", BAD_FLAGS),
    *(
        (name, arguments, {**bounds, "fence": fence}, message)
        for name, arguments, bounds in (
            ("put_many", ({K: "v"},), {}),
            ("delete_many", ([K],), {}),
            ("delete_range", (), {"prefix": K}),
        )
        for fence, message in BAD_FENCES
    ),
    ("run", (len,), {"fence": 5}, "fence"),
    ("begin", (), {"fence": 5}, "fence"),
    ("transaction", (), {}, "names no key"),
    *_single_key_cases("put delete increment append touch", "receipts", BAD_RECEIPTS),
    ("put_many", ({K: "v"},), {"receipts": ()}, BAD_RECEIPTS[0][1]),
    ("transaction", ([], [Get(K)]), {"receipts": ()}, BAD_RECEIPTS[0][1]),
    # Consistency levels and session tokens.
    *_single_key_cases("get get_record", "consistency", BAD_LEVELS),
    *(("read", (key,), {}, message) for key, message in BAD_KEYS),
    *(("read", (K,), {"consistency": bad}, message) for bad, message in BAD_LEVELS),
    *(("read", (K,), {"timeout_s": bad}, message) for bad, message in BAD_TIMEOUTS),
    *(
        ("read", (K,), {"consistency": "session", "min_index": bad}, message)
        for bad, message in BAD_INDEXES
    ),
    ("read", (K,), {"min_index": 1}, "min_index is 1; it is for session reads only"),
    *(
        (name, ([K],), {option: bad}, message)
        for name in ("get_many", "get_many_records")
        for option, table in (
            ("consistency", BAD_LEVELS),
            ("receipts", BAD_RECEIPTS),
            ("timeout_s", BAD_TIMEOUTS),
        )
        for bad, message in table
    ),
    *(("merge_token", (bad,), {}, message) for bad, message in BAD_TOKENS),
    # Ranges.
    *((name, (), {part: bad}, w) for name in (*SCANS, "count") for part, bad, w in BAD_RANGES),
    *(("delete_range", (), {part: bad}, message) for part, bad, message in BAD_RANGES),
    ("delete_range", (), {}, "delete_range needs prefix, start or end"),
    *(
        ("delete_range", (), {"prefix": K, "timeout_s": bad}, message)
        for bad, message in BAD_TIMEOUTS
    ),
    ("delete_range", (), {"prefix": K, "receipts": ()}, BAD_RECEIPTS[0][1]),
    *(("locks", (), {part: bad}, w) for part, bad, w in BAD_RANGES if part == "prefix"),
    *_option_cases((*SCANS, "count", "locks"), "timeout_s", BAD_TIMEOUTS),
    *_option_cases((*SCANS, "count"), "receipts", BAD_RECEIPTS),
    *_option_cases(SCANS, "limit", BAD_LIMITS),
    *_option_cases(SCANS, "reverse", BAD_FLAGS),
    *_option_cases(SCANS, "consistent", BAD_FLAGS),
    *_option_cases(SCANS, "consistency", BAD_LEVELS),
    *_option_cases(SCANS, "cursor", BAD_CURSORS),
    *(
        (n, (), {"consistent": True, "consistency": "session"}, "give only one of them")
        for n in SCANS
    ),
    *((n, (), {"cursor": BAD_CURSORS[3][0], "prefix": K}, "another range") for n in SCANS),
    *(("unpin", (bad,), {}, message) for bad, message in BAD_CURSORS[:3]),
    *_option_cases(["snapshot"], "timeout_s", BAD_TIMEOUTS),
    ("unpin", (BAD_CURSORS[3][0],), {}, "the cursor does not belong to a pinned consistent scan"),
    ("scan", (), {"cursor": _watch_cursor("fake-cluster", {0: 1})}, "it is a watch cursor"),
    # Watches.
    *(
        (name, (key,), {}, message)
        for name in WATCHES
        for key, message in BAD_KEYS
        if key is not None
    ),
    *((name, (), {part: bad}, message) for name in WATCHES for part, bad, message in BAD_RANGES),
    *((name, (K,), {"prefix": K}, "give one of the two") for name in WATCHES),
    *((name, (), {"start": "b", "end": "a"}, "no key can be watched") for name in WATCHES),
    *_option_cases(WATCHES, "previous", BAD_FLAGS),
    *_option_cases(WATCHES, "keys_only", BAD_FLAGS),
    *_option_cases(WATCHES, "timeout_s", BAD_TIMEOUTS),
    *_option_cases(("watch",), "cursor", BAD_WATCH_CURSORS),
    ("watch", (K,), {"cursor": BAD_WATCH_CURSORS[4][0]}, "a watch of other keys"),
    *(("wait_for", (key,), {}, message) for key, message in BAD_KEYS),
    *(("wait_for", (K,), {"timeout_s": bad}, message) for bad, message in BAD_TIMEOUTS),
    ("wait_for", (K, "exist"), {}, "until is 'exist'; it must be one of ('exists', 'gone', 'cha"),
    ("wait_for", (K,), {"revision": 5}, "revision is 5; it is for until='changed' only"),
    ("wait_for", (K, "changed"), {"revision": -1}, "revision is -1; it must be 0 to"),
    ("with_codec", ("json",), {}, "codec must be a Codec, not str"),
    ("prefixed", (5,), {}, "prefix must be bytes or str, not int"),
    *(("locate", (key,), {}, message) for key, message in BAD_KEYS),
]
