"""Calls that get no response from a node: their errors, and whether a write may have been
applied."""

import pytest

from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.net.http2 import frames
from kvstore.net.http2.frames import ErrorCode, FrameType, Setting
from kvstore.net.http2.headers import encode
from kvstore.net.status import CallFailed, Code
from tests.net.http2.support import client_link, data_frame, path, response_frames

FROM_NODE = frames.settings([(Setting.DIRECT, 1)])
PAGE = b"<html>\r\n<head><title>502 Bad Gateway</title></head>\r\n</html>\r\n"


def page(status: str, body: bytes, kind: str = "text/html") -> bytes:
    block = encode([(":status", status), ("server", "nginx"), ("content-type", kind)])
    head = frames.headers(1, block, is_last=not body)
    return head + (data_frame(1, body, is_last=True) if body else b"")


async def failure_of(data: bytes) -> CallFailed:
    """Returns the error of a call that receives `data`. Another call must be unaffected."""
    client, _pipe = client_link()
    future, other = (client.unary(path("Echo"), b"", None, bytes) for _ in range(2))
    client.data_received(data)
    client.data_received(response_frames(3, b"fine"))
    assert await other == b"fine"
    with pytest.raises(CallFailed) as caught:
        await future
    return caught.value


@pytest.mark.parametrize("body", [b"", PAGE], ids=["bare", "page"])
@pytest.mark.parametrize(
    ("status", "code", "verdict"),
    [
        ("301", Code.UNKNOWN, RetryVerdict.UNKNOWN),
        ("400", Code.INTERNAL, RetryVerdict.UNKNOWN),
        ("401", Code.UNAUTHENTICATED, RetryVerdict.UNKNOWN),
        ("403", Code.PERMISSION_DENIED, RetryVerdict.UNKNOWN),
        ("404", Code.UNIMPLEMENTED, RetryVerdict.UNKNOWN),
        ("408", Code.UNKNOWN, RetryVerdict.UNKNOWN),
        ("413", Code.UNKNOWN, RetryVerdict.REFUSED),
        ("429", Code.UNAVAILABLE, RetryVerdict.UNKNOWN),
        ("500", Code.UNKNOWN, RetryVerdict.UNKNOWN),
        ("502", Code.UNAVAILABLE, RetryVerdict.UNKNOWN),
        ("503", Code.UNAVAILABLE, RetryVerdict.UNKNOWN),
        ("504", Code.UNAVAILABLE, RetryVerdict.UNKNOWN),
        ("599", Code.UNKNOWN, RetryVerdict.UNKNOWN),
    ],
)
async def test_the_http_status_of_a_proxy_decides_whether_a_write_may_have_been_applied(
    status: str, code: Code, verdict: RetryVerdict, body: bytes
) -> None:
    problem = await failure_of(page(status, body))
    assert problem.code is code
    assert f"HTTP status {status}" in (problem.details or "")
    assert "from nginx" in (problem.details or "")
    assert classify_error(problem, "n1").verdict is verdict


async def test_an_html_page_with_status_200_has_an_unknown_outcome() -> None:
    problem = await failure_of(page("200", PAGE))
    assert problem.code is Code.UNKNOWN
    assert "text/html" in (problem.details or "")
    assert classify_error(problem, "n1").verdict is RetryVerdict.UNKNOWN


async def test_an_informational_response_is_ignored() -> None:
    client, pipe = client_link()
    future = client.unary(path("Echo"), b"", None, bytes)
    hints = frames.headers(1, encode([(":status", "103"), ("link", "x")]))
    client.data_received(hints + response_frames(1, b"answer"))
    assert await future == b"answer"
    assert FrameType.RST_STREAM not in pipe.kinds()


@pytest.mark.parametrize(
    ("said", "verdict"),
    [
        (FROM_NODE + frames.reset_stream(1, ErrorCode.REFUSED_STREAM), RetryVerdict.AGAIN),
        (frames.reset_stream(1, ErrorCode.REFUSED_STREAM), RetryVerdict.UNKNOWN),
        (FROM_NODE + frames.reset_stream(1, ErrorCode.CANCEL), RetryVerdict.UNKNOWN),
        (FROM_NODE + frames.reset_stream(1, ErrorCode.INTERNAL_ERROR), RetryVerdict.UNKNOWN),
    ],
    ids=["refused-by-node", "refused-by-proxy", "cancelled", "failed"],
)
async def test_a_reset_is_definite_only_if_a_node_refused_the_stream(
    said: bytes, verdict: RetryVerdict
) -> None:
    assert classify_error(await failure_of(said), "n1").verdict is verdict


@pytest.mark.parametrize(
    ("settings", "above"),
    [(FROM_NODE, RetryVerdict.AGAIN), (b"", RetryVerdict.UNKNOWN)],
    ids=["node", "proxy"],
)
async def test_only_the_goaway_of_a_node_is_definite_for_calls_above_its_last_stream(
    settings: bytes, above: RetryVerdict
) -> None:
    client, _pipe = client_link()
    client.data_received(settings)
    futures = [client.unary(path("Echo"), b"", None, bytes) for _ in range(2)]
    client.data_received(frames.goaway(1, ErrorCode.NO_ERROR, "stopping"))
    futures.append(client.unary(path("Echo"), b"", None, bytes))  # which is not sent at all
    client.connection_lost(None)
    verdicts = []
    for future in futures:
        with pytest.raises(CallFailed) as caught:
            await future
        verdicts.append(classify_error(caught.value, "n1").verdict)
    assert verdicts == [RetryVerdict.UNKNOWN, above, RetryVerdict.AGAIN]
