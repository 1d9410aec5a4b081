"""Parsing of a command's options and arguments."""

import os
from argparse import Namespace

import pytest

from kvstore.cli.parser import Parser, argument_bytes, duration, integer, number
from kvstore.cli.proof.bench import byte_size
from kvstore.errors import ConfigurationError


@pytest.fixture
def parser() -> Parser:
    made = Parser("try", "Try it.")
    made.add_argument("words", metavar="WORD", nargs="+")
    made.add_argument("-n", "--lines", type=integer())
    made.add_argument("-f", "--follow", action="store_true")
    made.add_argument("--tag", action="append", default=[])
    made.add_argument("--kind", choices=("big", "small"))
    made.add_argument("--log", nargs="?", const="yes")
    return made


DEFAULTS = {"words": ["a"], "lines": None, "follow": False, "tag": [], "kind": None, "log": None}


@pytest.mark.parametrize(
    ("line", "changes"),
    [
        ("--lines 5 a", {"lines": 5}),
        ("a --lines=5 b -f c", {"words": ["a", "b", "c"], "lines": 5, "follow": True}),
        ("a -n5", {"lines": 5}),
        ("a -fn 5", {"lines": 5, "follow": True}),
        ("a --tag -x --tag=--y --tag --", {"tag": ["-x", "--y", "--"]}),
        ("-- a -n -- --lines", {"words": ["a", "-n", "--", "--lines"]}),
        ("- a -5 -.5", {"words": ["-", "a", "-5", "-.5"]}),
        ("a --kind small", {"kind": "small"}),
        ("a --log", {"log": "yes"}),
        ("a --log no", {"log": "no"}),
        ("--log -f a", {"log": "yes", "follow": True}),
    ],
)
def test_options_may_appear_anywhere_and_take_any_value(
    parser: Parser, line: str, changes: dict[str, object]
) -> None:
    args = parser.read(line.split())
    del args.typed_options
    assert args == Namespace(**{**DEFAULTS, **changes})


def test_the_typed_options_are_listed_by_their_long_names(parser: Parser) -> None:
    assert parser.read(["a", "-fn", "5"]).typed_options == {"--follow": None, "--lines": "5"}


@pytest.mark.parametrize(
    ("line", "sentence"),
    [
        ("", "missing argument 'WORD'"),
        ("a --lines", "--lines needs a value: --lines LINES"),
        ("a --lines x", "--lines is 'x'; it must be a whole number from 0 on"),
        ("a --line 5", "no such option: --line; did you mean --lines?"),
        ("a -lines", "no such option: -lines; did you mean --lines?; put -- before an argument"),
        ("a -x", "no such option: -x; put -- before an argument that begins with a dash"),
        ("a --follow=no", "--follow takes no value"),
        ("a --kind odd", "--kind is 'odd'; it must be one of big, small"),
    ],
)
def test_a_usage_error_says_what_to_type(parser: Parser, line: str, sentence: str) -> None:
    with pytest.raises(ConfigurationError) as caught:
        parser.read(line.split())
    assert sentence in str(caught.value)
    assert str(caught.value).endswith("(see kvstore try --help)")


def test_times_sizes_and_numbers_have_units_and_bounds() -> None:
    times = {"90": 90, "1.5s": 1.5, "250ms": 0.25, "15m": 900, "2h": 7200, "36600d": 3162240000}
    times |= {"1h30m": 5400, "1m 500ms": 60.5, "2 days": 172800}
    assert {text: duration()(text) for text in times} == pytest.approx(times)
    sizes = {"4096": 4096, "64KiB": 65536, "64m": 64 << 20, "1GiB": 1 << 30}
    assert {text: byte_size()(text) for text in sizes} == sizes
    assert duration(or_zero=True)("0") == 0
    for convert, words in (
        (duration(), ("", "0", "0d", "-1", "soon", "1w", "nan", "inf", "36601d", "1msm")),
        (duration(60), ("61", "2m", "1m1s", "0m30", "1s ago", "1m-30s")),
        (byte_size(maximum=4096), ("", "-1", "1.5", "64MB", "4097", "1KB")),
        (integer(1, 3), ("", "0", "4", "1.5", "x")),
        (number(0, 1), ("", "-0.1", "1.1", "nan", "x")),
    ):
        for text in words:
            with pytest.raises(ValueError, match="a "):
                convert(text)


@pytest.mark.parametrize(("columns", "widest"), [(0, 79), (50, 49), (5, 40), (300, 99)])
def test_help_fits_the_terminal_within_a_minimum_and_maximum_width(
    monkeypatch: pytest.MonkeyPatch, columns: int, widest: int
) -> None:
    monkeypatch.setattr("os.get_terminal_size", lambda _descriptor: os.terminal_size((columns, 9)))
    text = Parser("try", "word " * 100).format_help()
    assert widest - 5 < max(map(len, text.splitlines())) <= widest


def test_arguments_may_contain_any_bytes() -> None:
    assert argument_bytes("grüße") == "grüße".encode()
    assert argument_bytes(b"\xff\x00".decode(errors="surrogateescape")) == b"\xff\x00"
