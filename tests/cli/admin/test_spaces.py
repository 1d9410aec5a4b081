"""The simple format separates words by spaces and list items by commas, so it escapes spaces."""

import pytest

from kvstore import Client, LocalCluster

pytestmark = pytest.mark.process


def test_a_space_in_a_key_a_prefix_or_a_zone_does_not_become_a_comma(command, monkeypatch):
    monkeypatch.setenv("KVSTORE_ZONE", "New York")
    with LocalCluster(nodes=1, partitions=1) as cluster, Client(cluster.endpoints) as kv:

        def printed(*words):
            return command(*words, "--endpoints", cluster.endpoints, "--timeout", "20").out.decode()

        printed("role", "set", "city", "--read", "New York/", "--read", "b")
        assert r"New\x20York/…" in printed("role", "list")
        assert "New York/…" in printed("role", "list", "--output", "table")
        assert r"zone=New\x20York" in printed("nodes")
        while "York" not in (hot := printed("hot")):
            for _ in range(100):
                kv.get("New York")
        assert r"key New\x20York " in hot
