"""The fast path works where only published ports reach the nodes, as under Docker Desktop."""

from __future__ import annotations

import time
from contextlib import suppress

import pytest

from kvstore.cli.fast import short_call
from kvstore.cli.fast.short_call import NeedsFullClient, SeedNodes
from kvstore.cli.fast.short_wire import PUT, SingleWrite
from kvstore.client.transport.fallback import COMPOSE_ENDPOINTS
from kvstore.local import LocalCluster
from kvstore.net.http2.blocking import BlockingConnection

pytestmark = [pytest.mark.process, pytest.mark.usefixtures("patient_short_commands")]

KEYS = [b"published/%d" % each for each in range(40)]


@pytest.fixture
def publish(monkeypatch):
    """Forwards ports to addresses, and refuses all others. Returns the list of calls by port."""

    def publish(addresses):
        calls = []

        class Forwarded(BlockingConnection):
            def __init__(self, address, *settings):
                self.port = address[1]
                if self.port not in addresses:
                    raise ConnectionRefusedError
                host, port = addresses[self.port].split(":")
                super().__init__((host, int(port)), *settings)

            def call(self, headers, *request):
                calls.append((self.port, headers))
                return super().call(headers, *request)

        monkeypatch.setattr(short_call, "BlockingConnection", Forwarded)
        return calls

    return publish


def write_and_read(*seeds):
    end_s = time.monotonic() + 60
    while time.monotonic() < end_s:
        with suppress(NeedsFullClient):  # leaders may still be moving
            for key in KEYS:
                short_call.write(SeedNodes(seeds), key, SingleWrite(PUT, key))
            return [record[0] for record in short_call.get(SeedNodes(seeds), KEYS).values()]
        time.sleep(0.1)
    return None


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_the_first_port_of_compose_leads_to_every_leader(cluster, publish, host):
    publish(dict(zip((7001, 7002, 7003), cluster.addresses.values(), strict=True)))
    assert write_and_read((host, 7001)) == KEYS
    assert tuple(f"127.0.0.1:{port}" for port in short_call._COMPOSE_PORTS) == COMPOSE_ENDPOINTS


def test_other_published_ports_work_in_any_order(cluster, publish):
    publish(dict(zip((3, 1, 2), cluster.addresses.values(), strict=True)))
    assert write_and_read(*(("127.0.0.1", port) for port in (1, 2, 3))) == KEYS


def test_a_second_cluster_on_a_published_port_gets_only_health_checks(cluster, publish):
    n1, n2, n3 = cluster.addresses.values()
    with LocalCluster(nodes=1, partitions=1) as second:
        calls = publish({7001: n2, 7002: second.addresses["n1"], 7003: n3, 7005: n1})
        assert write_and_read(("127.0.0.1", 7001)) == KEYS
    assert {b"Health/Check" in headers for port, headers in calls if port == 7002} == {True}
