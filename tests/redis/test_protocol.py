"""The parser of requests, and the encoding of replies."""

from typing import Any

import pytest

from kvstore.gateways.redis.core.replies import (
    NULL_ARRAY,
    PairsReply,
    RedisError,
    SetReply,
    VerbatimString,
    encode,
)
from tests.redis.fuzz import case, parsed
from tests.support import fuzzing


def test_inline_commands_have_quotes_and_escapes() -> None:
    line = b""" SET  "a \\x41\\n\\"" 'it\\'s\\n' k"ey" ""\r\n"""
    assert parsed(line) == [[b"SET", b'a A\n"', b"it's\\n", b"key", b""]]


def test_empty_requests_are_skipped() -> None:
    assert parsed(b"\r\n*0\r\n*-1\r\n \nPING\n") == [[b"PING"]]


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (b"*x\r\n", "invalid multibulk length"),
        (b"*1\n", "invalid multibulk length"),
        (b"*2000000\r\n", "invalid multibulk length"),
        (b"*" + b"1" * 30, "invalid multibulk length"),
        (b"*1\r\n*1\r\n", "expected '$', got '*'"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$99999999\r\n", "invalid bulk length: a request may have 67108864 bytes"),
        (b"*1\r\n$1\r\nabc", "expected CRLF after a bulk string"),
        (b'GET "a\r\n', "unbalanced quotes in request"),
        (b'GET "a"b\r\n', "unbalanced quotes in request"),
        pytest.param(b"a" * 70_000, "too big inline request", id="long line"),
    ],
)
def test_malformed_requests_are_refused(data: bytes, problem: str) -> None:
    assert parsed(data) == [f"ERR Protocol error: {problem}"]


def test_damaged_requests_give_the_same_result_however_they_arrive() -> None:
    outcomes = fuzzing.run(case, range(2000))
    assert outcomes["accepted"] > 200
    assert len(outcomes) >= 6


@pytest.mark.parametrize(
    ("reply", "resp2", "resp3"),
    [
        (None, "$-1|", "_|"),
        (NULL_ARRAY, "*-1|", "_|"),
        (1.5, "$3|1.5|", ",1.5|"),
        (True, ":1|", "#t|"),
        ({b"a": 1}, "*2|$1|a|:1|", "%1|$1|a|:1|"),
        (SetReply([1]), "*1|:1|", "~1|:1|"),
        (PairsReply([(1, 2)]), "*2|:1|:2|", "*1|*2|:1|:2|"),
        (VerbatimString(b"a"), "$1|a|", "=5|txt:a|"),
        (RedisError("ERR a\r\n+OK"), "-ERR a  +OK|", "-ERR a  +OK|"),
    ],
)
def test_replies_follow_the_protocol(reply: Any, resp2: str, resp3: str) -> None:
    assert encode(reply, 2) == resp2.replace("|", "\r\n").encode()
    assert encode(reply, 3) == resp3.replace("|", "\r\n").encode()
