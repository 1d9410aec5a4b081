"""Real nodes whose disks take 1 ms for a read leave these reads to threads, and say so."""

import random

import pytest

from kvstore import Client, LocalCluster
from kvstore.proof.chaos.slow_reads import SlowDisks
from tests.support.slow_disks import needs_slow_reads

pytestmark = [pytest.mark.process, needs_slow_reads]

KEYS = [b"key%06d" % number for number in range(12_000)]
COLD_KEYS = 2000


def total(kv, name):
    (node,) = kv.node_metrics()
    return node.total(name)


def test_cold_keys_are_read_by_threads_and_scans_miss_no_key():
    settings = {"memory_bytes": "256MiB", "scrub_bytes_per_s": "0"}
    with (
        SlowDisks() as disks,
        LocalCluster(nodes=1, places=disks.places("n1"), settings=settings) as cluster,
        Client(cluster.endpoints, timeout_s=120) as kv,
    ):
        values = {key: random.randbytes(4000) for key in KEYS}
        kv.put_many(values)
        cluster.stop("n1")
        cluster.start("n1")
        disks.of("n1").set(0.001)
        some = random.sample(KEYS, 2 * COLD_KEYS)
        read, written = some[:COLD_KEYS], some[COLD_KEYS:]

        kv.put_many(dict.fromkeys(written, b"new"))
        assert kv.get_many(read) == {key: values[key] for key in read}
        # A compaction may have cached a few, and the event loop times a few itself.
        assert total(kv, "kvstore_engine_prefetched_keys_total") > 0.9 * len(some)

        assert dict(kv.scan()) == values | dict.fromkeys(written, b"new")
        assert kv.status().nodes[0].disk_wait_share > 0
