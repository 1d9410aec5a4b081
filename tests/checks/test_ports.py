"""Tests get ports that no other test of the run is using, or is about to use."""

import fcntl
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from kvstore.local import ports
from kvstore.local.plan import HOST, NODES_MAX
from tests.compat import released

PRINT_PORTS = "from kvstore.local.ports import *; print(*free_ports('127.0.0.1', 200))"


@pytest.fixture
def counter(tmp_path, monkeypatch):
    monkeypatch.setattr(ports, "_COUNTER", str(tmp_path / "counter"))
    return tmp_path / "counter"


def test_no_two_processes_get_the_same_port_although_nothing_listens_on_it(tmp_path):
    command = [sys.executable, "-c", PRINT_PORTS]
    others = [
        subprocess.Popen(command, stdout=subprocess.PIPE, env=os.environ | variables)
        for variables in ({}, {"TMPDIR": str(tmp_path), "HOME": str(tmp_path)})
    ]
    found = [ports.free_ports(HOST, 1)[0] for _ in range(200)]
    found += [int(port) for each in others for port in each.communicate()[0].split()]
    assert len(set(found)) == len(found) == 600


def test_a_turn_is_taken_alone(counter):
    with ThreadPoolExecutor() as threads, counter.open("w") as held:
        fcntl.flock(held, fcntl.LOCK_SH)
        turn = threads.submit(ports.free_ports, HOST, 1)
        assert wait([turn], 0.2).not_done
    assert len(turn.result()) == 1


def test_every_port_gets_its_turn_before_any_gets_a_second(counter, monkeypatch):
    monkeypatch.setattr(ports, "_candidates", lambda: list(range(20_000, 20_300)))
    monkeypatch.setattr(ports, "is_port_free", lambda _host, _port: True)
    found = [ports.free_ports(HOST, 1)[0] for _ in range(600)]
    assert sorted(found[:300]) == ports._candidates()
    assert found[300:] == found[:300]


def test_the_ports_of_a_cluster_are_no_run_that_a_new_node_would_continue(counter):
    first, second = ports.free_ports(HOST, 2)
    assert abs(first - second) > NODES_MAX


@pytest.mark.parametrize("link", [os.symlink, os.link])
def test_a_link_in_place_of_the_counter_is_not_written_through(counter, tmp_path, link):
    (tmp_path / "precious").write_text("precious")
    link(tmp_path / "precious", counter)
    assert len(ports.free_ports(HOST, 3)) == 3
    assert (tmp_path / "precious").read_text() == "precious"


def test_the_ports_of_the_stored_clusters_are_never_handed_out():
    assert set(released.PORTS).isdisjoint(ports._candidates())
