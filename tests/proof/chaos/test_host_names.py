"""The names, addresses and packet filters of a network of hosts."""

from ipaddress import IPv4Network

import pytest

from kvstore.errors import ConfigurationError
from kvstore.proof.chaos.hosts.filters import CUT, ruleset
from kvstore.proof.chaos.hosts.names import (
    RunLeftovers,
    free_subnet,
    group_leftovers,
    link_name,
    namespace_name,
)
from kvstore.proof.chaos.mesh import CLIENTS, both_ways

ADDRESSES = {"n1": "10.192.7.1", "n2": "10.192.7.2", CLIENTS: "10.192.7.254"}


def test_packets_are_dropped_at_their_receiver() -> None:
    active = [(("n1", "n2"), CUT)]
    assert ruleset("n1", active, ADDRESSES) == "*filter\nCOMMIT\n"
    assert ruleset("n2", active, ADDRESSES) == "*filter\n-A INPUT -s 10.192.7.1 -j DROP\nCOMMIT\n"


def test_packets_to_the_clients_are_dropped_at_the_node_so_that_the_machine_needs_no_rule() -> None:
    active = [(pair, CUT) for pair in both_ways("n1", CLIENTS)]
    assert ruleset("n1", active, ADDRESSES).splitlines()[1:-1] == [
        "-A OUTPUT -d 10.192.7.254 -j DROP",
        "-A INPUT -s 10.192.7.254 -j DROP",
    ]
    assert ruleset(CLIENTS, active, ADDRESSES) == "*filter\nCOMMIT\n"


def test_leftovers_of_runs_are_recognized_by_name_alone() -> None:
    found = group_leftovers(
        ["kvchaos-42-hub", "mine", "kvchaos-7-n1", "kvchaos-42-n1", "kvchaos-x-n1"],
        ["lo", "eth0", "kvchaos-42", "kvchaos-"],
    )
    assert found == [
        RunLeftovers(7, ("kvchaos-7-n1",), ()),
        RunLeftovers(42, ("kvchaos-42-hub", "kvchaos-42-n1"), ("kvchaos-42",)),
    ]
    assert [" ".join(command) for command in found[1].cleanup_commands()] == [
        "ip link delete kvchaos-42",
        "ip netns delete kvchaos-42-hub",
        "ip netns delete kvchaos-42-n1",
    ]


def test_every_name_of_a_network_is_recognized_as_a_leftover() -> None:
    pid = 4194304
    made, link = (namespace_name(pid, "hub"), namespace_name(pid, "n1")), link_name(pid)
    assert group_leftovers(made, [link]) == [RunLeftovers(pid, made, (link,))]
    assert len(link) <= 15, "interface names have at most 15 characters"


@pytest.mark.parametrize(
    ("routes", "subnet"),
    [
        ([], "10.215.3.0/24"),
        (["default", "0.0.0.0/1", "128.0.0.0/1"], "10.215.3.0/24"),
        (["10.215.0.0/22"], "10.215.4.0/24"),
        (["10.215.3.17"], "10.215.4.0/24"),
        (["10.215.4.0/22", "10.215.3.0/24", "10.215.8.0/21"], "10.215.16.0/24"),
        (["10.0.0.0/8", "172.16.0.0/16"], "172.31.3.0/24"),
        (["10.0.0.0/8", "172.16.0.0/12"], "192.168.3.0/24"),
    ],
)
def test_the_chosen_subnet_overlaps_no_route_of_the_machine(routes: list[str], subnet: str) -> None:
    assert free_subnet([{"dst": dst} for dst in routes], pid=3) == IPv4Network(subnet)


def test_having_no_free_subnet_is_an_error() -> None:
    routes = [{"dst": dst} for dst in ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")]
    with pytest.raises(ConfigurationError, match="no private /24 is free"):
        free_subnet(routes, pid=3)
