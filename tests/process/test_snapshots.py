"""Snapshots of real nodes, through the blocking client."""

import pytest

from kvstore import Client, Codec, LocalCluster, SnapshotExpired
from tests.support.bank import check, running_bank

pytestmark = pytest.mark.process

TIMEOUT_S = 60.0


def test_snapshots_during_bank_transfers_show_consistent_states(cluster: LocalCluster) -> None:
    with Client(cluster.endpoints, timeout_s=TIMEOUT_S) as kv:
        bank = kv.prefixed("snapshots/bank/")
        with running_bank(bank) as done:
            for _ in range(5):
                before = dict(done)
                with bank.snapshot() as then:
                    found = dict(then.scan())
                    assert then.get_many(found) == found
                check(found, before)


def test_every_blocking_read_of_a_snapshot_ignores_later_writes(cluster: LocalCluster) -> None:
    with Client(cluster.endpoints, timeout_s=TIMEOUT_S) as client:
        kv = client.prefixed("snapshots/reads/")
        kv.put_many({"a/1": "[1]", "a/2": "[2]"})
        revision = kv.put("lease", "held", ttl=3600)
        with kv.snapshot() as then:
            kv.delete_range(start=b"")
            kv.put("later", "1")
            assert (then.get("lease"), then.get("later"), then.count()) == (b"held", None, 3)
            assert (then.exists("lease"), then.exists("later")) == (True, False)
            assert list(then.scan_keys(reverse=True, limit=2)) == [b"lease", b"a/2"]
            ((_, record),) = then.scan_records(start="l")
            assert then.get_record("lease") == record
            assert then.revisions[kv.locate("lease").partition] >= record.mod_revision == revision
            assert 0 < (then.ttl("lease") or 0) <= 3600
            lists = then.prefixed("a/").with_codec(Codec.JSON)
            assert list(lists.scan()) == [(b"1", [1]), (b"2", [2])]
        with pytest.raises(SnapshotExpired):
            lists.get("1")
