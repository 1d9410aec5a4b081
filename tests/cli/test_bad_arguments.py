"""Invalid arguments give a one-line error and the right exit code, and have no effect."""

from collections.abc import Iterator

import pytest

from kvstore.codec.tokens import Cursor, encode_cursor, encode_session_token
from tests.client.background import BackgroundCluster, in_background
from tests.conftest import Command, error_line

Case = tuple[tuple[str, ...], str, int]
USAGE, REFUSED = 2, 5

# Single-key commands, with their required arguments other than the key.
SINGLE: dict[str, tuple[str, ...]] = {
    "put": ("v",),
    "get": (),
    "delete": (),
    "increment": (),
    "append": ("v",),
    "touch": ("--no-ttl",),
    "locate": (),
    "explain": (),
}
LONG = "k" * 4097
LARGE = "v" * ((1 << 20) + 1)
ELSEWHERE = encode_cursor(Cursor("elsewhere", b"", None, reverse=False, last=b"k"))

CASES: list[Case] = [
    *(
        ((name, "", *rest), "key has 0 bytes; the limit is 1 to 4096", REFUSED)
        for name, rest in SINGLE.items()
    ),
    *(((name, LONG, *rest), "key has 4097 bytes", REFUSED) for name, rest in SINGLE.items()),
    *(
        ((name, *rest), "missing argument 'KEY", USAGE)
        for name, rest in SINGLE.items()
        if name not in ("put", "append")
    ),
    *(
        ((name, "k", *rest, "--timeout=0"), "--timeout is '0'", USAGE)
        for name, rest in SINGLE.items()
    ),
    (("put", "k", "v", "--ttl=1w"), "--ttl is '1w'; it must be a time above 0", USAGE),
    (("put", "k", "v", "--if-revision", "-1"), "it must be a whole number from 0 on", USAGE),
    *(
        (
            (name, "k", *SINGLE[name], "--if-revision", str(1 << 64)),
            "if_revision is 18446744073709551616",
            REFUSED,
        )
        for name in ("put", "delete")
    ),
    *(
        ((name, "k", *SINGLE[name], "--if-value", LARGE), "if_value has 1048577 bytes", REFUSED)
        for name in ("put", "delete")
    ),
    (("put", "k", LARGE), "value has 1048577 bytes; the limit is 1048576", REFUSED),
    (
        ("put", "k", "v", "--if-absent", "--if-revision", "1"),
        "--if-absent excludes",
        USAGE,
    ),
    (("append", "k", LARGE), "suffix has 1048577 bytes", REFUSED),
    *(
        (("increment", "k", option, str(1 << 63)), "is 9223372036854775808; it must be", REFUSED)
        for option in ("--by", "--initial")
    ),
    (("touch", "k"), "a touch needs one of --ttl TIME and --no-ttl", USAGE),
    (("get", "k", ""), "key has 0 bytes", REFUSED),
    # Levels and tokens.
    (("get", "k", "--consistency", "eventual"), "consistency is 'eventual'; it must be", REFUSED),
    (
        ("get", "k", "--consistency", "stale"),
        "--consistency stale needs --max-staleness TIME",
        REFUSED,
    ),
    (
        ("get", "k", "--consistency", "session", "--max-staleness", "5"),
        "--max-staleness is for",
        REFUSED,
    ),
    *(
        (("get", "k", "--max-staleness", bad), f"--max-staleness is '{bad}'; it must be", USAGE)
        for bad in ("-1", "nan")
    ),
    (
        ("get", "k", "--max-staleness", "86401"),
        "max_staleness_s is 86401.0; it must be 0 to 86400",
        REFUSED,
    ),
    (("get", "k", "--token", "nonsense"), "the session token cannot be used", REFUSED),
    (
        ("get", "k", "--token", encode_session_token("elsewhere", {0: 1})),
        "the session token is for cluster elsewhere",
        REFUSED,
    ),
    (
        ("get", "k", "--token", encode_session_token("fake-cluster", {99: 1})),
        "names partition 99; there are 4",
        REFUSED,
    ),
    (("get", "k", "l", "--consistency", "eventual"), "consistency is 'eventual'", REFUSED),
    (("scan", "--consistency", "eventual"), "consistency is 'eventual'; it must be", REFUSED),
    (("scan", "--consistency", "stale"), "needs --max-staleness TIME", REFUSED),
    (("scan", "--consistent", "--consistency", "session"), "give only one of them", REFUSED),
    (("scan", "--token", "nonsense"), "the session token cannot be used", REFUSED),
    # Ranges.
    (("scan", "--cursor", "nonsense"), "the cursor cannot be used", REFUSED),
    (
        ("scan", "--cursor", ELSEWHERE),
        "the cursor is for cluster elsewhere, not fake-cluster",
        REFUSED,
    ),
    *(
        (("scan", "--cursor", ELSEWHERE, *more), "another range or direction", REFUSED)
        for more in (("--prefix", "k"), ("--start", "k"), ("--end", "k"), ("--reverse",))
    ),
    (("delete-range", "--yes"), "delete-range needs --prefix, --match, --start or --end", USAGE),
]


@pytest.fixture(scope="module")
def background() -> Iterator[BackgroundCluster]:
    with in_background() as background:
        yield background


@pytest.mark.parametrize(
    ("arguments", "words", "code"), CASES, ids=[f"{n}-{each[0][0]}" for n, each in enumerate(CASES)]
)
def test_an_invalid_argument_is_a_one_line_error_and_changes_nothing(
    command: Command,
    background: BackgroundCluster,
    monkeypatch: pytest.MonkeyPatch,
    arguments: tuple[str, ...],
    words: str,
    code: int,
) -> None:
    monkeypatch.setenv("KVSTORE_ENDPOINTS", ",".join(background.cluster.endpoints))
    finished = command(*arguments)
    assert words in error_line(finished)
    assert (finished.code, finished.out) == (code, b"")
    assert background.cluster.calls == 0
