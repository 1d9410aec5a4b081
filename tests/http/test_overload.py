"""Oversized requests and stalled clients neither fill the gateway nor keep others waiting."""

import random
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import cycle, islice

import pytest

from benchmarks.support.procfs import peak_bytes
from kvstore import Client, LocalCluster
from kvstore.gateways.http.limits import (
    CONTENDED_TIMEOUT_S,
    LARGE_BODIES_BYTES_MAX,
    LARGE_LOADS_MAX,
    SET_ASIDE_BYTES_MAX,
)
from tests.http.support import Events, Gateway, Http, head, load, read_to_end, run_gateway
from tests.support.linux import needs_proc
from tests.support.waiting import block_until

pytestmark = pytest.mark.process

MIB = 1 << 20
LARGE = b"x" * MIB
STALLING = {
    "upload": head("PUT /v1/kv/a", f"Content-Length: {MIB}") + LARGE[1:],
    "download": head("GET /v1/kv/large/0"),
    "listing": head("GET /v1/kv?prefix=large/"),
    "watch": head("GET /v1/watch?prefix=large/"),
    "synced watch": head("GET /v1/watch?prefix=later/"),
    "headers": head("GET /v1/kv/a")[:-2],
}


@contextmanager
def stalled(http: Http, requests: list[bytes]) -> Iterator[list[socket.socket]]:
    """Opens a connection for each request, which sends what it can, and reads nothing."""
    with ExitStack() as stack:
        connections = []
        for request in requests:
            connections.append(stack.enter_context(http.connect()))
            with suppress(ConnectionError):
                connections[-1].send(request)
        yield connections


def assert_within_memory(gateway: Gateway) -> None:
    peak_mib = peak_bytes(gateway.process.pid) // MIB
    print(f"peak memory: {peak_mib} MiB")
    assert peak_mib < 300


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (head("PUT /v1/kv/a", f"Content-Length: {1 << 40}", "Expect: 100-continue"), b"413"),
        (head("POST /v1/txn", f"Content-Length: {3 * MIB}"), b"413"),
        (b"GET /" + b"a" * 40_000, b"414"),
        (head("GET /v1/kv/a", *["a: b"] * 100), b"431"),
        (head("PUT /v1/kv/a", "Transfer-Encoding: chunked") + b"0\r\na: " + b"b" * 50_000, b"431"),
    ],
    ids=["value", "transaction", "URL", "headers", "trailer"],
)
def test_an_oversized_request_is_refused_before_its_end(
    http: Http, sent: bytes, status: bytes
) -> None:
    with http.connect() as connection:
        connection.sendall(sent)
        assert connection.recv(12) == b"HTTP/1.1 " + status


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (b"HEAD /v1/kv/a#b HTTP/1.1\r\nHost: localhost\r\n\r\n", b"400"),
        (b"HEAD /v1/kv/a HTTP/1.1\r\n\r\n", b"400"),
        (b"HEAD /v1/kv/a HTTP/1.0\r\n\r\n", b"200"),
        (b"PUT /v1/kv/a HTTP/1.0\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n2", b"204"),
        (head("HEAD /v1/kv/a", 'If-None-Match: , "x",, "y",', "Connection: close"), b"200"),
        (head("HEAD /v1/kv/a", "If-Match: ,", "Connection: close"), b"400"),
    ],
    ids=["refused HEAD", "no Host", "no Host in 1.0", "Expect in 1.0", "empty ETags", "no ETag"],
)
def test_unusual_requests_get_the_responses_of_the_rfcs(
    http: Http, kv: Client, sent: bytes, status: bytes
) -> None:
    kv.put("a", "1")
    with http.connect() as connection:
        connection.sendall(sent)
        headers, _, body = read_to_end(connection).partition(b"\r\n\r\n")
    assert (headers[:12], body) == (b"HTTP/1.1 " + status, b"")


def test_a_full_gateway_refuses_watches_and_drops_silent_connections(node: LocalCluster) -> None:
    with run_gateway(node.endpoints, "--connections-max=3") as gateway:
        http = gateway.http
        with http.watch("full") as first, http.watch("full") as second:
            assert "too many watches" in next(second)[1]["detail"]
            load(first)
            with stalled(http, [STALLING["headers"]] * 3) as silent:
                assert read_to_end(silent[0]) == b""
                block_until(lambda: http.key("PUT", "full").status == 204)
            assert next(first)[0] == "put"


def test_slow_large_watches_do_not_delay_a_smaller_one(gateway: Gateway, kv: Client) -> None:
    kv.put_many({"large/0": LARGE, "large/1": LARGE, "medium": "x" * 70_000})
    dropped = gateway.metric("dropped_connections_total")
    with stalled(gateway.http, [STALLING["watch"]] * LARGE_LOADS_MAX) as slow:
        assert {each.recv(12) for each in slow} == {b"HTTP/1.1 200"}
        with gateway.http.watch("medium") as events:
            assert load(events).keys() == {"medium"}
        assert gateway.metric("dropped_connections_total") == dropped


def test_slow_clients_are_not_dropped_for_waiting_ones(gateway: Gateway, kv: Client) -> None:
    kv.put_many({"large/0": LARGE, "large/1": LARGE})
    http, dropped = gateway.http, gateway.metric("dropped_connections_total")
    with ExitStack() as stack:
        upload = stack.enter_context(http.connect())
        upload.sendall(head("PUT /v1/kv/a", f"Content-Length: {MIB}", "Expect: 100-continue"))
        assert upload.recv(100).startswith(b"HTTP/1.1 100")
        watches = [stack.enter_context(http.watch("large/")) for _ in range(LARGE_LOADS_MAX)]
        download = stack.enter_context(http.open("GET", "/v1/kv/large/0"))
        waiting = [STALLING["download"]] * (LARGE_BODIES_BYTES_MAX // MIB) + [STALLING["watch"]]
        with stalled(http, waiting):
            end_s, sent = time.monotonic() + 2 * CONTENDED_TIMEOUT_S, 0
            while time.monotonic() < end_s:
                sent += upload.send(b"x")
                time.sleep(0.1)
            upload.sendall(LARGE[sent:])
            assert upload.recv(12) == b"HTTP/1.1 204"
            assert download.read() == LARGE
            assert [len(load(events)) for events in watches] == [2] * LARGE_LOADS_MAX
            assert gateway.metric("dropped_connections_total") == dropped


def test_stalled_downloads_make_way_and_can_still_finish(gateway: Gateway, kv: Client) -> None:
    kv.put("large/0", random.randbytes(MIB // 2 - 100).hex())
    http, targets = gateway.http, ["/v1/kv/large/0", "/v1/kv?prefix=large/"]
    bodies = [http("GET", each).body for each in targets]
    pairs = (LARGE_BODIES_BYTES_MAX + SET_ASIDE_BYTES_MAX) // MIB // 2 + 4
    with ExitStack() as stack:
        responses = [stack.enter_context(http.open("GET", each)) for each in targets * pairs]
        assert http.key("PUT", "new", LARGE).status == 204
        assert all(each.read() == body for each, body in zip(responses, cycle(bodies)))


def test_a_download_ends_with_the_value_that_it_began_with(gateway: Gateway, kv: Client) -> None:
    in_memory = (LARGE_BODIES_BYTES_MAX + SET_ASIDE_BYTES_MAX) // MIB
    values = {f"large/{number}": random.randbytes(MIB) for number in range(in_memory + 4)}
    kv.put_many(values)
    with ExitStack() as stack:
        begun = [stack.enter_context(gateway.http.open("GET", f"/v1/kv/{key}")) for key in values]
        kv.put_many(dict.fromkeys(values, "new"))
        assert all(each.read() == old for each, old in zip(begun, values.values(), strict=True))


def test_stalled_watches_make_way_and_miss_no_change(gateway: Gateway, kv: Client) -> None:
    expected = {f"large/{number}": "x" * 500_000 for number in range(8)}
    kv.put_many(expected)
    with ExitStack() as stack:
        watches = [
            stack.enter_context(gateway.http.watch("large/")) for _ in range(2 * LARGE_LOADS_MAX)
        ]
        kv.delete("large/0")
        kv.put_many(changed := {"large/1": "early", "large/7": "late"})
        del expected["large/0"]
        for events in watches:
            assert next(events)[0] == "reset"
            mirror, names = {}, []
            while mirror != expected | changed or "synced" not in names:
                name, data = next(events)
                names.append(name)
                if name == "put":
                    mirror[data["key"]] = data["value"]
                elif name == "delete":
                    del mirror[data["key"]]
            assert "reset" not in names


def test_a_crowd_of_small_watches_starts_without_a_refusal(node: LocalCluster, kv: Client) -> None:
    kv.put_many({f"app/{number}": "x" for number in range(10)})
    requests = [head("GET /v1/watch?prefix=app/")] * 400
    with (
        run_gateway(node.endpoints, "--timeout=5") as gateway,
        stalled(gateway.http, requests) as watches,
    ):
        for watch in watches:
            with watch.makefile("rb") as lines:
                assert (
                    next(each for each in lines if each.startswith(b"event:")) == b"event: reset\n"
                )


@needs_proc
def test_stalled_clients_make_way_for_others(node: LocalCluster, kv: Client) -> None:
    kv.put("large/0", LARGE)
    with run_gateway(node.endpoints) as gateway:
        with stalled(gateway.http, [*STALLING.values()] * 14):
            assert gateway.http.key("PUT", "small").status == 204
            block_until(lambda: gateway.metric("dropped_connections_total") >= 14)
        assert gateway.http.key("GET", "large/0").body == LARGE
        block_until(lambda: gateway.metric("connections") == gateway.metric("watches") == 0)
        assert_within_memory(gateway)


@needs_proc
@pytest.mark.chaos
@pytest.mark.parametrize("kind", [*STALLING, "all"])
def test_900_stalled_clients_fit_into_memory(node: LocalCluster, kv: Client, kind: str) -> None:
    kv.put_many({f"large/{number}": LARGE for number in range(64)})
    requests = [*STALLING.values()] * 150 if kind == "all" else [STALLING[kind]] * 900
    with run_gateway(node.endpoints, "--timeout=5") as gateway, stalled(gateway.http, requests):
        for number in range(32):
            kv.put(f"later/{number}", LARGE)
            block_until(lambda: gateway.http.key("GET", "small").status == 404, within_s=10)
        block_until(lambda: gateway.metric("dropped_connections_total") >= 2, within_s=60)
        assert_within_memory(gateway)


@needs_proc
@pytest.mark.chaos
def test_many_large_transfers_take_turns_and_all_succeed(node: LocalCluster, kv: Client) -> None:
    def transfer(key: str) -> bool:
        gateway.http.key("PUT", key, LARGE)
        return gateway.http.key("GET", key).body == LARGE

    with run_gateway(node.endpoints) as gateway, ThreadPoolExecutor(200) as pool:
        assert all(pool.map(transfer, map(str, range(200))))
        assert_within_memory(gateway)


@needs_proc
@pytest.mark.chaos
def test_large_changes_reach_all_of_many_watchers(node: LocalCluster, kv: Client) -> None:
    def follow(events: Events) -> list[str]:
        return [data["key"] for _, data in islice(events, len(keys))]

    keys = [f"later/{number}" for number in range(4)]
    with ThreadPoolExecutor(200) as pool, ExitStack() as stack:
        gateway = stack.enter_context(run_gateway(node.endpoints))
        watches = [stack.enter_context(gateway.http.watch("later/")) for _ in range(200)]
        assert not any(map(load, watches))
        received = pool.map(follow, watches)
        for key in keys:
            kv.put(key, LARGE)
        assert all(sorted(each) == keys for each in received)
        assert_within_memory(gateway)


@needs_proc
@pytest.mark.chaos
def test_stalled_watches_of_different_keys_fit_into_memory(node: LocalCluster, kv: Client) -> None:
    requests = [head(f"GET /v1/watch?prefix={number}/") for number in range(200)]
    with run_gateway(node.endpoints) as gateway, stalled(gateway.http, requests) as watchers:
        assert {each.recv(12) for each in watchers} == {b"HTTP/1.1 200"}
        for number in range(400):
            kv.put(f"{number // 2}/a", LARGE)
        assert_within_memory(gateway)
