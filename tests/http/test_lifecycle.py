"""The gateway's start and stop, outages, and changes of its cluster."""

import json
import signal
import time
import tomllib
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvstore import Client, LocalCluster
from kvstore.cli.process import http as http_command
from kvstore.gateways.http.limits import CONTENDED_TIMEOUT_S
from tests.conftest import Command, error_line
from tests.http.support import ROOT, Http, head, load, read_to_end, run_gateway
from tests.support.waiting import block_until

pytestmark = pytest.mark.process


def test_local_starts_lists_restarts_and_stops_a_gateway(command: Command, tmp_path: Path) -> None:
    def local(line: str) -> bytes:
        finished = command("local", *line.split(), f"--data-dir={tmp_path / 'local'}")
        assert finished.code == 0, finished.err
        return finished.out

    try:
        started = local("up --nodes 1 --partitions 1 --base-port 0 --http-port 0 --output json")
        http = Http(int(json.loads(started)["http"].rpartition(":")[2]))
        local("kill http")
        assert b"http down" in local("status")
        local("start http")
        block_until(lambda: http.key("GET", "a").status == 404)
        assert b"the gateway serves" in local("logs http")
    finally:
        local("down --delete-data")
    assert not (tmp_path / "local").exists()
    with pytest.raises(ConnectionError):
        http.connect()


def test_a_missing_extra_is_named(command: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_command, "find_spec", lambda _name: None)
    line = error_line(command("http", "--endpoints=127.0.0.1:1"))
    assert "extra `http`" in line
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert f"'{project['optional-dependencies']['http'][-1]}'" in line


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_stop_ends_watches_and_finishes_requests(
    node: LocalCluster, kv: Client, number: int
) -> None:
    with run_gateway(node.endpoints) as gateway, gateway.http.watch("b") as events:
        load(events)
        assert gateway.monitoring("GET", "/readyz").status == 200
        with gateway.http.connect() as upload:
            upload.sendall(head("PUT /v1/kv/a", "Content-Length: 2", "Expect: 100-continue"))
            assert upload.recv(100).startswith(b"HTTP/1.1 100")
            gateway.process.send_signal(number)
            assert [(name, data["status"]) for name, data in events] == [("problem", 503)]
            upload.sendall(b"ok")
            assert read_to_end(upload).startswith(b"HTTP/1.1 204")
        assert gateway.process.wait(60) == 0
    assert kv.get("a") == b"ok"


def test_a_stop_serves_the_requests_that_are_on_their_way(node: LocalCluster) -> None:
    with run_gateway(node.endpoints) as gateway, ExitStack() as stack:
        kept = stack.enter_context(gateway.http.connect())
        kept.sendall(head("PUT /v1/kv/a"))
        assert b"close" not in kept.recv(1000)
        gateway.process.send_signal(signal.SIGSTOP)
        unaccepted = [stack.enter_context(gateway.http.connect()) for _ in range(50)]
        for connection in unaccepted:
            connection.sendall(head("PUT /v1/kv/a"))
        gateway.process.terminate()
        gateway.process.send_signal(signal.SIGCONT)
        block_until(lambda: b"stopping" in gateway.monitoring("GET", "/readyz").body)
        kept.sendall(head("PUT /v1/kv/a"))
        assert b"connection: close" in (response := read_to_end(kept))
        assert {response[:12], *(each.recv(12) for each in unaccepted)} == {b"HTTP/1.1 204"}
        assert gateway.process.wait(60) == 0


def test_a_stop_waits_for_the_first_request_of_an_old_connection(node: LocalCluster) -> None:
    with run_gateway(node.endpoints) as gateway, gateway.http.connect() as unused:
        time.sleep(CONTENDED_TIMEOUT_S + 1)
        gateway.process.terminate()
        block_until(lambda: b"stopping" in gateway.monitoring("GET", "/readyz").body)
        time.sleep(0.1)
        unused.sendall(head("PUT /v1/kv/a"))
        assert read_to_end(unused).startswith(b"HTTP/1.1 204")


def test_errors_say_whether_a_write_may_have_been_applied() -> None:
    with (
        LocalCluster(nodes=1, partitions=1, network_faults=True) as cluster,
        run_gateway(cluster.endpoints, "--timeout=1") as gateway,
    ):
        http = gateway.http
        with cluster.lose_responses():
            while (lost := http.key("PUT", "a", b"1")).status == 503:
                assert http.key("GET", "a").status != 200  # a busy machine has not even sent it
        assert (lost.status, lost.json["outcome"]) == (504, "unknown")
        assert gateway.metric('requests_total{status="504"}') == 1

        cluster.kill("n1")
        with http.watch("a") as events:
            assert [(name, data["status"]) for name, data in events] == [("problem", 503)]
        block_until(lambda: gateway.monitoring("GET", "/readyz").status == 503)
        refused = http.key("PUT", "b", b"1")
        assert (refused.status, refused.json["outcome"]) == (503, "not applied")
        cluster.start("n1")
        block_until(lambda: http.key("GET", "b").status == 404)


def test_a_gateway_follows_a_new_cluster_but_etags_do_not() -> None:
    with (
        LocalCluster(nodes=1, partitions=1) as old,
        run_gateway(old.endpoints, "--timeout=1") as gateway,
    ):
        http, port = gateway.http, int(old.endpoints.rpartition(":")[2])

        def first_etag(cluster: LocalCluster) -> str:
            with Client(cluster.endpoints, timeout_s=60) as kv:
                assert kv.put("a", "1") == 1
            while (read := http.key("GET", "a")).status == 503:
                pass
            return read.headers["ETag"]

        stale = first_etag(old)
        old.kill("n1")
        with LocalCluster(nodes=1, partitions=1, base_port=port) as new:
            assert first_etag(new) != stale
            assert http.key("PUT", "a", If_Match=stale).status == 412
            assert http.txn({"if": [{"key": "a", "etag": stale}]}).status == 412


def test_a_gateway_notices_a_higher_limit_on_values() -> None:
    with (
        LocalCluster(nodes=1, partitions=1) as cluster,
        Client(cluster.endpoints, timeout_s=60) as kv,
        run_gateway(cluster.endpoints) as gateway,
    ):
        assert gateway.http.key("PUT", "a", bytes(1 << 20) + b"x").status == 413
        kv.configure(value_bytes_max=2 << 20)
        assert gateway.http.key("PUT", "a", bytes(2 << 20)).status == 204
        kv.configure(value_bytes_max=3 << 20)
        assert gateway.http.key("PUT", "a", iter([bytes(3 << 20)])).status == 204
        assert gateway.http.key("PUT", "a", iter([bytes(3 << 20), b"x"])).status == 413


def test_a_watch_that_has_lost_its_history_starts_over() -> None:
    with (
        LocalCluster(nodes=1, partitions=1, settings={"history_bytes": 1 << 20}) as cluster,
        Client(cluster.endpoints, timeout_s=60) as kv,
        run_gateway(cluster.endpoints) as gateway,
        gateway.http.watch("") as events,
    ):
        load(events)
        gateway.process.send_signal(signal.SIGSTOP)
        for _ in range(200):
            kv.put("a", "x" * 500_000)
        kv.put("a", "last")
        gateway.process.send_signal(signal.SIGCONT)
        assert ("reset", {}) in events
        assert next(events)[1]["value"] == "last"
        assert next(events) == ("synced", {})
