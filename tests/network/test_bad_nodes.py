"""One node of three has a bad network for good: the cluster serves on, and names that node."""

import time
from collections.abc import Callable

import pytest

from kvstore import Client
from kvstore.proof.chaos.hosts.filters import CUT, black_hole, loss
from tests.network.hosts import KVSTORE, Hosts
from tests.support.waiting import block_until

pytestmark = pytest.mark.process

FAULTS: dict[str, Callable[[Hosts], object]] = {
    "loss": lambda hosts: hosts.add_filter(loss(0.2), hosts.links_of("n1")),
    "black hole": lambda hosts: hosts.add_filter(black_hole(), hosts.links_of("n1")),
    "delay": lambda hosts: hosts["n1"].delay(0.3),
}
SETTLE_S = 30


def median_round_s(client: Client, rounds: int = 9) -> float:
    """Returns the typical time in which a lone caller writes and reads a key of each partition."""
    times = []
    for _ in range(rounds):
        began_s = time.monotonic()
        for number in range(32):
            client.put(f"key/{number}", bytes(2000))
            assert client.get(f"key/{number}") == bytes(2000)
        times.append(time.monotonic() - began_s)
    return sorted(times)[rounds // 2]


def has_left_and_names_n1(client: Client) -> bool:
    status = client.status()
    is_named = "n1" in status.badly_linked_nodes or not status.nodes[0].is_reachable
    has_left = {group.leader for group in status.partitions} <= {"n2", "n3"}
    return has_left and is_named and status.is_degraded


@pytest.mark.parametrize(
    ("fault", "is_timed"), [("delay", False), *((fault, True) for fault in FAULTS)]
)
def test_leaders_leave_a_bad_node_and_the_status_names_it(
    hosts: Hosts, fault: str, is_timed: bool
) -> None:
    """A timed case also bounds how long that takes, and what calls cost afterwards."""
    cluster = hosts.cluster()
    with Client(cluster.endpoints) as client:
        block_until(lambda: all(node.leads for node in client.status().nodes), "every node leads")
        FAULTS[fault](hosts)
        if not is_timed:
            block_until(lambda: has_left_and_names_n1(client), "n1 is named and leads nothing")
            return
        time.sleep(SETTLE_S)
        with_fault_s = median_round_s(client)
        assert has_left_and_names_n1(client), client.status()
        cluster.kill("n1")
        # A leader on n1 would add 0.3 s or more for each of its keys; a busy machine adds less.
        assert with_fault_s < 2 * median_round_s(client) + 1


def test_a_node_that_only_the_operator_reaches_degrades_the_cluster(hosts: Hosts) -> None:
    cluster = hosts.cluster()
    hosts.add_host("operator")
    hosts.add_filter(CUT, [("n2", "n1"), ("n3", "n1")])
    command = (*KVSTORE, "--endpoints", cluster.endpoints)
    with Client(cluster.endpoints) as client:
        block_until(
            lambda: client.status().is_healthy and client.status().is_degraded, "it is degraded"
        )
        block_until(lambda: client.status().badly_linked_nodes == ("n1",), "n1 is named")
        shown = hosts.run("operator", *command, "status")
        assert shown.returncode == 0
        assert shown.stdout.splitlines()[0].endswith(": healthy, but degraded")
        assert "note: degraded: the network of n1 is faulty" in shown.stdout
        assert "n2 -> n1 has delivered nothing" in shown.stdout
        assert hosts.run("operator", *command, "status", "--check").returncode == 1
        hosts.heal()
        block_until(
            lambda: client.status().is_healthy and not client.status().is_degraded, "it is well"
        )


def test_light_loss_never_makes_a_live_node_look_down(hosts: Hosts) -> None:
    cluster = hosts.cluster()
    hosts.add_filter(loss(0.05), hosts.links_of("n1"))
    for _ in range(40):
        with Client(cluster.endpoints.split(",")[1]) as client:  # Each must connect anew.
            assert all(node.is_reachable or node.is_heard for node in client.status().nodes)


@pytest.mark.chaos
@pytest.mark.timeout(1000)
def test_ten_minutes_of_full_load_move_no_leader_off_a_healthy_node(hosts: Hosts) -> None:
    cluster = hosts.cluster()
    hosts.add_host("app")
    load = "bench", "mixed", "--processes", "2", "--seconds", "600"
    done = hosts.run("app", *KVSTORE, *load, "--endpoints", cluster.endpoints, timeout_s=900)
    assert done.returncode == 0, done.stderr
    for node in cluster.node_ids:
        assert "hands its leaderships over" not in cluster.logs(node)
