"""A replica that falls behind a bulk load stays within its memory, and nobody counts on it."""

from collections import Counter
from contextlib import contextmanager, suppress
from itertools import cycle

import pytest

from kvstore import KVStoreError
from kvstore.client.admin.health import describe_survival
from kvstore.cluster.raft.messages import AppendRequest
from kvstore.server.metrics.survival import count_at_risk
from kvstore.server.node.settings import memory
from kvstore.server.replica.apply_queue import ApplyQueue
from kvstore.server.replica.host import Host
from kvstore.server.replica.log.log_store import LogStore
from tests.simulation.slow_nodes.trial import keys_of
from tests.simulation.survival.operator import an_operator

LOGS_BYTES = 4 << 20
SURVIVES = "survives the loss of any one node or zone"


@contextmanager
def a_bulk_load(monkeypatch, partitions=4, keys=4, value_bytes=100_000, logs_bytes=LOGS_BYTES):
    """Gathers the leaders on n3, and has a client write as fast as they let it."""

    async def write(kv):
        for key in cycle(keys_of(partitions)[:keys]):
            with suppress(KVStoreError):
                await kv.put(key, bytes(value_bytes))

    monkeypatch.setattr(memory, "LOG_CACHE_BYTES_MAX", logs_bytes // 1024)
    with an_operator("abc", partitions=partitions, commit_log_segment_bytes=64 << 20) as operator:
        operator.settle()
        operator.admin.run(operator.kv.gather_leaders("n3"))
        for machine in operator.site.machines:
            machine.disk_speed.added_s = 0.01
        writer = operator.site.program()
        operator.load = writer.start(write(writer.kv))
        yield operator


def log_bytes(machine):
    return sum(each.log.cached_bytes for each in machine.host.replicas.values())


def test_a_follower_that_is_short_of_cpu_is_bounded_and_not_counted_on(monkeypatch):
    with a_bulk_load(monkeypatch) as operator:
        slow, _, leader = operator.site.machines
        slow.cpu.share, peak = 0.02, 0
        for _ in range(80):
            operator.site.wait(0.1)
            peak = max(peak, log_bytes(slow))
        assert LOGS_BYTES < peak < 2 * LOGS_BYTES
        status = operator.status()
        assert max(each.lag["n1"] for each in status.partitions) < 1024
        assert describe_survival(status).startswith("does not survive the loss of n2")
        assert any(count_at_risk(leader.running.metric_sources).values())
        assert "n1 has not caught up" in operator.ask("n2").reasons
        slow.cpu.share = None
        operator.load.cancel()
        operator.site.wait(5)
        assert describe_survival(operator.status()) == SURVIVES


def test_a_follower_with_a_backlog_is_sent_each_entry_about_once(monkeypatch):
    def count_received(host, sender, messages):
        if slow and host is slow.host:
            requests = [each for _, each in messages if isinstance(each, AppendRequest)]
            sizes["received"] += sum(len(e.data) for each in requests for e in each.entries)
        receive(host, sender, messages)

    def count_stored(log, entries):
        if slow and any(log is each.log for each in slow.host.replicas.values()):
            sizes["stored"] += sum(len(each.data) for each in entries)
        append(log, entries)

    sizes, receive, append, slow = Counter(), Host.receive, LogStore.append, None
    monkeypatch.setattr(Host, "receive", count_received)
    monkeypatch.setattr(LogStore, "append", count_stored)
    with a_bulk_load(monkeypatch) as operator:
        slow = operator.site.machines[0]
        slow.cpu.share = 0.02
        operator.site.wait(6)
        assert 2 * LOGS_BYTES < sizes["stored"] <= sizes["received"] < 1.2 * sizes["stored"]


@pytest.mark.parametrize(
    "load",
    [
        {"value_bytes": 1 << 20, "logs_bytes": 32 << 20},
        {"partitions": 64, "keys": 1, "value_bytes": 400_000},
    ],
    ids=["large values", "one busy partition among many"],
)
def test_healthy_nodes_refuse_no_entries(monkeypatch, load):
    def record(queue, replica):
        verdicts.add(verdict := is_overloaded(queue, replica))
        return verdict

    verdicts, is_overloaded = set(), ApplyQueue.is_overloaded
    monkeypatch.setattr(ApplyQueue, "is_overloaded", record)
    with a_bulk_load(monkeypatch, **load) as operator:
        operator.site.wait(0.7)
        assert verdicts == {False}
