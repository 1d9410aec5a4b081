"""Keys, conditions, listings, transactions and watches."""

import asyncio
import json
import socket
import time

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from kvstore import AsyncClient, Client, LocalCluster
from kvstore.client.admin.read_only import lift_read_only, set_read_only
from kvstore.codec.text import to_json
from tests.http.support import Gateway, Http, basic, head, load, read_to_end, to_bytes
from tests.support.waiting import block_until

pytestmark = pytest.mark.process

BYTES = st.binary() | st.text().map(str.encode) | st.text("/.%+&=#?{}\\ \n").map(str.encode)
PUT = '"put": [{"key": "a", "value": "new"}]'


def test_any_key_and_value_make_the_round_trip(http: Http, kv: Client) -> None:
    @settings(max_examples=60, derandomize=True)
    @given(BYTES.filter(bool), BYTES)
    @example(b"\xff" * 4096, bytes(range(256)) * 4096)
    def check(key: bytes, value: bytes) -> None:
        etag = http.key("PUT", key, value).headers["ETag"]
        assert http.key("GET", key).body == kv.get(key) == value
        [[item]] = http.pages(prefix=key)
        assert (to_bytes(item["key"]), to_bytes(item["value"]), item["etag"]) == (key, value, etag)
        named = {"key": item["key"]}
        assert http.txn({"if": [{**named, "etag": etag}], "delete": [named]}).status == 204
        assert http.key("GET", key).status == 404

    check()


def test_a_path_is_decoded_once_and_as_bytes(http: Http, kv: Client) -> None:
    http("PUT", "/v1/kv/a+b%2F%2541%ff%0a", b"1")
    assert list(kv.scan_keys()) == [b"a+b/%41\xff\n"]


def test_a_get_sees_the_latest_write_of_another_client(http: Http, kv: Client) -> None:
    for value in (b"1", b"2", b"3"):
        kv.put("latest", value)
        assert http("GET", "/v1/kv/latest").body == value


def test_a_put_sets_or_removes_the_ttl(http: Http, kv: Client) -> None:
    http("PUT", "/v1/kv/a?ttl=900.5", b"1")
    assert 600 < kv.ttl("a") <= 900.5
    http("PUT", "/v1/kv/a", b"1")
    assert kv.ttl("a") is None


def test_ttl_keep_leaves_the_expiry_as_it_is(http: Http, kv: Client) -> None:
    etag = http("PUT", "/v1/kv/a?ttl=900", b"1").headers["ETag"]
    for condition in ({"If_Match": etag}, {"If_Match": "*"}, {}):
        assert http("PUT", "/v1/kv/a?ttl=keep", b"2", **condition).status == 204
    assert http("PUT", "/v1/kv/b?ttl=keep", b"2", If_None_Match="*").status == 204
    assert (
        http.txn({"put": [{"key": key, "value": "3", "ttl": "keep"} for key in "abc"]}).status
        == 204
    )
    assert dict(kv.scan()) == dict.fromkeys([b"a", b"b", b"c"], b"3")
    assert 600 < kv.ttl("a") <= 900
    assert kv.ttl("b") is kv.ttl("c") is None


def test_a_lease_has_one_holder_until_it_expires(http: Http) -> None:
    etag = http("PUT", "/v1/kv/lease?ttl=900", b"ada", If_None_Match="*").headers["ETag"]
    assert http("PUT", "/v1/kv/lease?ttl=900", b"bob", If_None_Match="*").status == 412
    etag = http("PUT", "/v1/kv/lease?ttl=0.1", b"ada", If_Match=etag).headers["ETag"]
    block_until(lambda: http("PUT", "/v1/kv/lease?ttl=900", If_None_Match="*").status == 204)
    assert http("DELETE", "/v1/kv/lease", If_Match=etag).status == 412


def test_what_libraries_send_for_none_is_accepted(http: Http, kv: Client) -> None:
    kv.put("a", "1", ttl=900)
    condition = {"key": "a", "value": "1", "etag": None, "exists": None}
    put = {"key": "a", "value": "2", "ttl": None}
    assert http.txn({"if": [condition], "put": [put], "delete": None}).status == 204
    assert http.txn({"if": [condition], "put": None}).status == 412
    assert kv.ttl("a") is None
    assert (
        http("GET", "/v1/kv?prefix=&cursor=&limit=&separator=").body == http("GET", "/v1/kv").body
    )


def test_a_listing_takes_a_pattern(http: Http) -> None:
    for key in ("run/1/state", "run/1/log", "run/2/state", "run/2/zip"):
        http.key("PUT", key, b"v")
    first = json.loads(http("GET", "/v1/kv?match=run/*/state&limit=1").body)
    second = json.loads(http("GET", f"/v1/kv?match=run/*/state&cursor={first['cursor']}").body)
    assert [each["key"] for each in first["items"] + second["items"]] == [
        "run/1/state",
        "run/2/state",
    ]
    assert second["cursor"] is None
    assert http("GET", "/v1/kv?match=" + "*a" * 300).status == 400


def test_head_of_a_listing_has_the_headers_of_get(http: Http) -> None:
    reply, size = http("HEAD", "/v1/kv"), len(http("GET", "/v1/kv").body)
    assert (reply.status, reply.headers["Content-Length"]) == (200, str(size))
    assert reply.headers["Cache-Control"] == "private, no-cache"


@pytest.mark.parametrize("header", [basic("secret"), "Basic é", "Bearer a.b.c", "Negotiate a", ""])
def test_the_credentials_of_a_proxy_count_as_anonymous(http: Http, header: str) -> None:
    assert http.key("PUT", "a", Authorization=header).status == 204


def test_a_chunked_put_does_not_wait_for_the_cluster_map(http: Http) -> None:
    def duration_s() -> float:
        began_s = time.monotonic()
        assert {http.key("PUT", "a", iter([b"x"])).status for _ in range(3)} == {204}
        return time.monotonic() - began_s

    block_until(lambda: duration_s() < 0.19)  # a client fetches at most one map in 0.1 s


@pytest.mark.parametrize("headers", [[], ["Connection: upgrade", "Upgrade: h2c"]])
def test_a_put_in_http_1_0_needs_a_length(http: Http, kv: Client, headers: list[str]) -> None:
    with http.connect() as connection:
        connection.sendall(head("PUT /v1/kv/a", *headers).replace(b"1.1", b"1.0") + b"value")
        assert b"send Content-Length" in read_to_end(connection)
    assert kv.count() == 0


@pytest.mark.parametrize(
    ("trailer", "status"), [("Origin: null", 204), ("Host: a", 204), ("If-None-Match: *", 400)]
)
def test_a_trailer_is_no_header(http: Http, kv: Client, trailer: str, status: int) -> None:
    with http.connect() as connection:
        body = f"1\r\nx\r\n0\r\n{trailer}\r\n\r\n".encode()
        connection.sendall(head("PUT /v1/kv/a", "Transfer-Encoding: chunked") + body)
        assert connection.recv(12) == b"HTTP/1.1 %d" % status
    assert kv.exists("a") == (status == 204)


def test_a_write_is_applied_only_if_its_condition_holds(http: Http, kv: Client) -> None:
    assert http.key("PUT", "a", b"0", If_Match="*").status == 412
    assert http.key("DELETE", "a", If_Match="*").status == 412
    assert http.key("DELETE", "a").status == 204
    first = http.key("PUT", "a", b"1", If_None_Match="*").headers["ETag"]
    assert http.key("PUT", "a", b"0", If_None_Match="*").status == 412
    second = http.key("PUT", "a", b"2", If_Match=first).headers["ETag"]
    for method in ("PUT", "DELETE", "GET"):
        assert http.key(method, "a", If_Match=first).status == 412
    assert kv.get("a") == b"2"
    assert http.key("GET", "a", If_None_Match=f"{first}, W/{second}").status == 304
    assert http.key("HEAD", "a", If_None_Match=first).headers["Content-Length"] == "1"
    assert http.key("DELETE", "a", If_Match=second).status == 204
    assert kv.get("a") is None


@pytest.mark.parametrize(
    ("line", "headers", "status", "advice"),
    [
        ("PUT /v1/kv/b/../a", {}, 400, "/v1/key?key="),
        ("PUT /v1/kv/%2e/a", {}, 400, "/v1/key?key="),
        ("PUT /v1/kv/a//b", {}, 400, "/v1/key?key="),
        ("GET /v1/kv/a/", {}, 400, "?prefix="),
        ("PUT /v1/key?key=a#1", {}, 400, "%23"),
        ("PUT /v1/kv/a", {"Idempotency-Key": "1"}, 400, "If-Match"),
        ("PUT /v1/kv/100%", {}, 400, "%25"),
        ("PUT /v1/kv/a?tll=1", {}, 400, "takes ttl"),
        ("PUT /v1/kv/a?ttl=", {}, 400, "seconds"),
        ("PUT /v1/kv/a?ttl=0", {}, 400, "above 0"),
        ("PUT /v1/key?key=a&key=b", {}, 400, "twice"),
        ("PUT /v1/key", {}, 400, "missing"),
        ("DELETE /v1/kv/a?recurse", {}, 400, "takes none"),
        ("DELETE /v1/kv?prefix=a", {}, 405, "takes GET"),
        ("POST /v1/kv/a", {}, 405, "PUT"),
        ("GET /v1/kv?limit=1001", {}, 400, "cursor"),
        ("GET /v1/kv?cursor=null", {}, 400, "cursor"),
        ("GET /v1/watch?key=a", {}, 400, "takes prefix"),
        ("GET /", {}, 404, "/openapi.json"),
        ("PUT /v1/kv/a", {"If-Match": ""}, 400, "quotes"),
        ("PUT /v1/kv/a", {"If-Match": "1"}, 400, "quotes"),
        ("PUT /v1/kv/a", {"If-Match": '"1"'}, 412, "not from this cluster"),
        ("PUT /v1/kv/a", {"If-Match": '"1"', "if-match": "*"}, 400, "malformed"),
        ("PUT /v1/kv/a", {"If-None-Match": '"1"'}, 400, "one condition"),
        ("DELETE /v1/kv/a", {"If-None-Match": "*"}, 400, "one condition"),
        ("PUT /v1/kv/a", {"If-Unmodified-Since": "today"}, 400, "If-Match"),
        ("POST /v1/txn", {"If-Match": "*"}, 400, '"if"'),
        ("GET /v1/kv/a", {"Range": "bytes=1-"}, 428, "from its start"),
        ("GET /v1/kv/a", {"Range": "bytes=1-", "If-Match": "*"}, 428, "ETag"),
        ("GET /v1/kv", {"Range": "bytes=10-19"}, 428, "from its start"),
        ("LOCK /v1/kv/a", {}, 400, '"ID"'),
        ("UNLOCK /v1/kv/a", {"If-Match": "*"}, 400, "no condition"),
        ("PUT /v1/kv/a?ID=1", {}, 412, "lock_address"),
        ("PUT /v1/kv/a?ID=1&ttl=5", {}, 400, "no ttl"),
        ("PUT /v1/kv/a", {"Content-Range": "bytes 1-2/3"}, 400, "whole"),
        ("PUT /v1/kv/a", {"Content-Encoding": "gzip"}, 400, "plain"),
        ("PUT /v1/kv/a", {"Content-Length": "x"}, 400, "malformed"),
        ("PUT /v1/kv/a", {"Content-Type": "Multipart/Form-Data; boundary=a"}, 400, "plain"),
        ("PUT /v1/kv/a", {"Host": "localhost:1", "host": "other.test"}, 400, "several Host"),
        ("PUT /v1/kv/a", {"Host": "a b/c"}, 400, "Host header"),
        ("PUT /v1/kv/a", {"Host": "localhost:x"}, 400, "Host header"),
        ("PUT /v1/kv/a", {"Host": "other.test"}, 421, "--allow-host"),
        ("PUT /v1/kv/a", {"Origin": "null"}, 403, "other web sites"),
        ("GET /v1/kv/a", {"Sec-Fetch-Site": "same-site"}, 403, "other web sites"),
    ],
)
def test_a_doubtful_request_is_refused_with_advice(
    http: Http, kv: Client, line: str, headers: dict[str, str], status: int, advice: str
) -> None:
    kv.put("a", "old")
    reply = http(*line.split(), **headers)
    assert (reply.status, reply.json["outcome"]) == (status, "not applied")
    assert reply.headers["Content-Type"] == "application/problem+json"
    assert advice in reply.json["detail"]
    assert list(kv.scan()) == [(b"a", b"old")]


def test_a_read_only_prefix_refuses_writes(http: Http, node: LocalCluster) -> None:
    async def check() -> None:
        async with AsyncClient(node.endpoints, timeout_s=60) as admin:
            await set_read_only(admin, b"frozen/", owner=b"test", reason="moved away")
            reply = http.key("PUT", "frozen/a")
            await lift_read_only(admin, b"frozen/")
        assert reply.status == 409
        assert "moved away" in reply.json["detail"]

    asyncio.run(check())


def test_an_upload_that_breaks_off_stores_nothing(gateway: Gateway, kv: Client) -> None:
    with gateway.http.connect() as connection:
        connection.sendall(head("PUT /v1/kv/a", "Transfer-Encoding: chunked") + b"1\r\nx\r\nzz\r\n")
        assert read_to_end(connection).startswith(b"HTTP/1.1 400")
    with gateway.http.connect() as connection:
        connection.sendall(head("PUT /v1/kv/a", "Content-Length: 2") + b"x")
    block_until(lambda: gateway.metric("connections") == 0)
    assert gateway.http.key("PUT", "a", If_None_Match="*").status == 204


def test_a_pipelined_request_is_neither_answered_nor_applied(http: Http, kv: Client) -> None:
    with http.connect() as connection:
        connection.sendall(head("PUT /v1/kv/a") + head("PUT /v1/kv/b"))
        received = read_to_end(connection)
    assert received.count(b"HTTP/1.1") == received.count(b"connection: close") == 1
    assert list(kv.scan_keys()) == [b"a"]


def test_a_delete_with_a_body_is_refused(http: Http) -> None:
    bodies = b"x", iter([b"x"]), iter([])
    assert [http.key("DELETE", "a", body).status for body in bodies] == [400, 400, 204]


def test_a_client_that_closes_its_half_gets_its_response(http: Http) -> None:
    with http.connect() as connection:
        connection.sendall(head("PUT /v1/kv/a"))
        connection.shutdown(socket.SHUT_WR)
        assert read_to_end(connection).startswith(b"HTTP/1.1 204")


def test_a_watch_sends_large_values_unchanged(http: Http, kv: Client) -> None:
    values = {"text": '€"\n'.encode() * 50_000, "bytes": b"x" * 100_000 + b"\xff"}
    kv.put_many(values)
    with http.watch("") as events:
        assert load(events) == {key: to_json(value) for key, value in values.items()}


def test_an_event_is_one_line_for_splitlines_too(http: Http, kv: Client) -> None:
    text = "a\x85\u2028\u2029\x0b\x1c\r\\\u2028"
    kv.put_many(values := {text: text, "large": text * 10_000})
    with http.open("GET", "/v1/watch") as response:
        lines = b"".join(iter(response.readline, b"event: synced\n")).decode().splitlines()
    items = [json.loads(line[6:]) for line in lines if line.startswith('data: {"')]
    assert {item["key"]: item["value"] for item in items} == values


def test_a_watch_in_http_1_0_has_no_chunks(http: Http) -> None:
    with http.connect() as connection, connection.makefile("rb") as file:
        connection.sendall(head("GET /v1/watch").replace(b"1.1", b"1.0"))
        assert b"chunked" not in b"".join(iter(file.readline, b"\r\n"))
        assert file.readline() == b"event: reset\n"


def test_pages_have_each_key_once(http: Http, kv: Client) -> None:
    def keys(**parameters: object) -> list[list[str]]:
        return [[item["key"] for item in page] for page in http.pages(**parameters)]

    kv.put_many(dict.fromkeys(["a/1/x", "a/1/y", "a/2", "a/3/x", "b"], ""))
    assert keys(prefix="a/", limit=2) == [["a/1/x", "a/1/y"], ["a/2", "a/3/x"]]
    assert keys(prefix="a/", limit=1, separator="/") == [["a/1/"], ["a/2"], ["a/3/"]]
    assert keys(prefix="c") == [[]]
    kv.put_many(dict.fromkeys(["c1", "c2", "c3"], "x" * 600_000))
    assert keys(prefix="c") == [["c1", "c2"], ["c3"]]
    longest = b"\xfe" * 4095
    kv.put_many({longest + b"1": "", longest + b"2": ""})
    assert len(keys(prefix=longest, limit=1)) == 2


def test_a_transaction_applies_all_writes_or_none(http: Http, kv: Client) -> None:
    kv.put("a", "1")
    puts = [{"key": f"k{n}", "value": to_json(b"\xff"), "ttl": 900} for n in range(500)]
    writes = {"put": puts, "delete": [{"key": "a"}]}
    holds = [{"key": "a", "value": "1"}, {"key": "b", "exists": False}]
    for fails in ({"key": "b", "value": ""}, {"key": "a", "exists": False}):
        assert http.txn({"if": [*holds, fails], **writes}).status == 412
    assert kv.count() == 1
    assert http.txn({"if": holds, **writes}).status == 204
    assert [value for _, value in kv.scan()] == [b"\xff"] * 500
    assert kv.ttl("k7") > 600


@pytest.mark.parametrize(
    ("fields", "advice"),
    [
        ('"iff": []', "unknown field 'iff'"),
        ('"if": null', "must be a list"),
        ('"if": [{"key": "a", "exists": true}], "if": []', "twice"),
        ('"if": [{"key": "a"}]', "exactly one"),
        ('"if": [{"key": "a", "exists": "false"}]', "boolean"),
        ('"if": [{"key": "a", "etag": null}]', "if[0].etag"),
        ('"delete": [{"key": "a"}]', "written twice"),
        ('"delete": [{"key": "\\ud800"}]', "surrogate"),
        ('"delete": [{"key": {"base64": "?"}}]', "base64"),
        ("", "not JSON"),
        pytest.param('"if": ' + "[" * 1_000_000, "too deeply", id="deep"),
    ],
)
def test_a_doubtful_transaction_is_refused(
    http: Http, kv: Client, fields: str, advice: str
) -> None:
    reply = http("POST", "/v1/txn", f"{{{PUT}, {fields}}}")
    assert reply.status == 400
    assert advice in reply.json["detail"]
    assert kv.count() == 0


@pytest.mark.parametrize("keys", [0, 100, 3000])
def test_a_watch_sends_present_keys_and_then_changes(
    gateway: Gateway, kv: Client, keys: int
) -> None:
    present = {f"a/{number}": "line\n" * 100 for number in range(keys)}
    kv.put_many({**present, "b": ""})
    with gateway.http.watch("a/") as events:
        assert load(events) == present
        etag = gateway.http("PUT", "/v1/kv/a/x?ttl=0.1", b"").headers["ETag"]
        assert next(events) == ("put", {"key": "a/x", "value": "", "etag": etag})
        assert next(events) == ("delete", {"key": "a/x"})
    block_until(lambda: gateway.metric("watches") == 0)
