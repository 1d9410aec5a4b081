"""Tests get ports that no other test of the run is using, or is about to use."""

from kvstore.local.plan import HOST, free_ports


def test_a_port_is_not_handed_out_again_while_nothing_listens_on_it():
    ports = [free_ports(HOST, 1)[0] for _ in range(700)]
    assert len(set(ports)) == len(ports)
