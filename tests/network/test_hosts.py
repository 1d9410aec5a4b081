"""Each fault between hosts does to packets what it says."""

import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from kvstore import Client
from kvstore.local.processes import ProcessState
from kvstore.proof.chaos import commands
from kvstore.proof.chaos.hosts.filters import CUT, black_hole, loss
from kvstore.proof.chaos.hosts.host import Host
from kvstore.proof.chaos.mesh import CLIENTS, both_ways
from tests.network.hosts import Hosts, entered, skip_without_hosts
from tests.support.waiting import block_until

pytestmark = pytest.mark.process


@contextmanager
def connected(one: Host, other: Host) -> Iterator[tuple[socket.socket, socket.socket]]:
    """Yields both ends of a TCP connection."""
    with entered(other):
        listener = socket.create_server((other.address, 0))
    with listener, entered(one):
        near = socket.create_connection(listener.getsockname(), timeout=30)
        far = listener.accept()[0]
    with near, far:
        far.settimeout(30)
        yield near, far


def transfer_s(sender: socket.socket, receiver: socket.socket, size: int) -> float:
    started_s = time.monotonic()
    sending = threading.Thread(target=sender.sendall, args=(bytes(size),))
    sending.start()
    while size:
        size -= len(receiver.recv(size))
    sending.join()
    return time.monotonic() - started_s


def round_trip_s(one: Host, other: Host) -> float:
    """Returns the best of several round trips, which a busy machine hardly changes."""
    with connected(one, other) as (near, far):
        return min(transfer_s(near, far, 1) + transfer_s(far, near, 1) for _ in range(5))


def datagrams_delivered(sender: Host, receiver: Host, count: int) -> int:
    with entered(receiver):
        inbox = socket.socket(type=socket.SOCK_DGRAM)
    with entered(sender):
        outbox = socket.socket(type=socket.SOCK_DGRAM)
    delivered = 0
    with inbox, outbox:
        inbox.bind((receiver.address, 0))
        inbox.settimeout(0.3)
        for _ in range(count):
            outbox.sendto(b"x", inbox.getsockname())
        with suppress(TimeoutError):
            while inbox.recv(1):
                delivered += 1
    return delivered


def test_connections_use_cubic(hosts: Hosts) -> None:
    with connected(hosts[CLIENTS], hosts.add_host("a")) as ends:
        for end in ends:
            assert end.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 5) == b"cubic"


def test_a_cut_blocks_one_route_in_one_direction_until_it_is_healed(hosts: Hosts) -> None:
    a, b, c = map(hosts.add_host, "abc")
    hosts.add_filter(CUT, [("a", "b")])
    assert [datagrams_delivered(*pair, 3) for pair in ((a, b), (b, a), (a, c))] == [0, 3, 3]
    hosts.heal()
    assert datagrams_delivered(a, b, 3) == 3


def test_loss_drops_its_share_of_the_packets(hosts: Hosts) -> None:
    a, b = map(hosts.add_host, "ab")
    hosts.add_filter(loss(0.2), hosts.links_of("b"))
    assert 120 < datagrams_delivered(a, b, 200) < 195


@pytest.mark.parametrize("receiver", ["b", CLIENTS])
def test_a_black_hole_passes_small_packets_and_swallows_full_ones(
    hosts: Hosts, receiver: str
) -> None:
    a, _b = map(hosts.add_host, "ab")
    hosts.add_filter(black_hole(), both_ways("a", receiver))
    with connected(a, hosts[receiver]) as (near, far):
        transfer_s(near, far, 1000)
        near.sendall(bytes(1448))
        far.settimeout(0.5)
        with pytest.raises(TimeoutError):
            far.recv(1)


@pytest.mark.parametrize("thin", ["a", CLIENTS])
def test_a_thin_link_limits_and_counts_both_directions(hosts: Hosts, thin: str) -> None:
    a = hosts.add_host("a")
    hosts[thin].limit(8)
    with connected(hosts[CLIENTS], a) as (near, far):
        assert transfer_s(near, far, 400_000) > 0.35
        assert transfer_s(far, near, 200_000) > 0.15
    received, sent = a.traffic()
    assert 400_000 < received < 600_000
    assert 200_000 < sent < 400_000


def test_a_delay_lengthens_the_round_trips_of_one_host_until_it_is_healed(hosts: Hosts) -> None:
    a, b = map(hosts.add_host, "ab")
    with connected(a, b) as (near, far):
        a.delay(0.1)
        assert transfer_s(near, far, 1) > 0.049
    assert 0.099 < round_trip_s(a, b) < 0.2
    assert round_trip_s(hosts[CLIENTS], b) < 0.05
    hosts.heal()
    assert round_trip_s(a, b) < 0.05


def test_zones_are_one_round_trip_apart(zoned_hosts: Callable[[float], Hosts]) -> None:
    hosts = zoned_hosts(0.1)
    a, b, c = (hosts.add_host(zone, zone) for zone in "abc")
    assert round_trip_s(hosts[CLIENTS], a) < 0.05
    assert 0.099 < round_trip_s(a, b) < 0.2
    assert 0.099 < round_trip_s(b, c) < 0.2


def test_a_host_vanishes_in_silence_and_returns_without_its_connections(hosts: Hosts) -> None:
    a = hosts.add_host("a")
    with socket.create_server((hosts[CLIENTS].address, 0)) as listener:
        listener.settimeout(30)
        address, port = listener.getsockname()
        program = hosts.start("a", "bash", "-c", f"exec sleep 300 3<>/dev/tcp/{address}/{port}")
        connection = listener.accept()[0]
    with connection:
        hosts.vanish("a")
        assert program.wait(30) == -9
        connection.settimeout(0.5)
        with pytest.raises(TimeoutError):
            connection.recv(1)
        hosts.bring_back("a")
        connection.settimeout(30)
        connection.sendall(b"x")
        with pytest.raises(ConnectionResetError):
            connection.recv(1)
    assert round_trip_s(hosts[CLIENTS], a) < 1


def test_a_network_leaves_nothing_behind(tmp_path: Path) -> None:
    skip_without_hosts()
    with Hosts(tmp_path, zones=("a", "b"), round_trip_s=0.01) as hosts:
        hosts.add_host("a").delay(0.01)
        hosts.add_host("b", "b")
        hosts.vanish("b")
    names = [*commands.namespaces(), *commands.links()]
    assert [name for name in names if name.split("-")[1:2] == [str(os.getpid())]] == []


def test_a_cluster_keeps_its_data_when_a_host_vanishes_and_returns(hosts: Hosts) -> None:
    cluster = hosts.cluster()
    with Client(cluster.endpoints, timeout_s=60) as client:
        client.put("key", "value")
        hosts.vanish("n1")
        assert client.get("key") == b"value"
        block_until(lambda: cluster.process_state("n1") is ProcessState.DOWN)
        hosts.bring_back("n1")
        assert cluster.start("n1")
