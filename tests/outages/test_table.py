"""Real clients sit through outages of real nodes, and see what docs/use/guarantees.md says."""

import os
import shutil
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import combinations
from threading import Event, Thread
from typing import Any
from unittest import mock

import grpc
import pytest

from kvstore import Client, LocalCluster, OutcomeUnknown, Unavailable
from kvstore.codec.command import OperationKind, RequestId, encode_command
from kvstore.generated.kvstore.v1 import admin_pb2, admin_pb2_grpc, kv_pb2, kv_pb2_grpc
from kvstore.server.storage.state.sessions import SESSIONS_MAX
from tests.outages import clients
from tests.outages.clients import NEWS, TAG, TIMEOUT_S, Probe
from tests.proxies.programs import NODE_MODULES, ROOT
from tests.support.waiting import block_until

pytestmark = [
    pytest.mark.process,
    pytest.mark.timeout(600),
    pytest.mark.skipif(
        not (shutil.which("node") and (NODE_MODULES / "ioredis").exists()),
        reason="needs Node.js and ioredis: tests/install_programs.sh",
    ),
]

OUTAGES_S = {
    "a leader hangs": TIMEOUT_S + 1,
    "the key's partition has no majority": 2 * TIMEOUT_S,
    "no partition has a majority": 3 * TIMEOUT_S,
    "a proxy refuses all calls": TIMEOUT_S + 1,
}
"""How long each outage lasts at least."""
RECOVERY_S = 10
IN_TRANSIT_S = 4
"""For this long into an outage, a client may still get what was sent before."""


def manual() -> dict[str, dict[str, str]]:
    """Returns the manual's table, by client and outage."""
    page = (ROOT / "docs/use/guarantees.md").read_text()
    lines = page.partition("\n## Outages\n")[2].partition("\n## ")[0].splitlines()
    head, _, *rows = [line[2:-2].split(" | ") for line in lines if line.startswith("|")]
    return {row[0]: dict(zip(head[1:], row[1:], strict=True)) for row in rows}


def evict_sessions(cluster: LocalCluster, kv: Client) -> None:
    partition, layout = kv.locate(TAG).partition, kv.cluster_map()

    def write_as_new_clients() -> int:
        address = cluster.addresses[kv.locate(TAG).leader or "n1"]
        ids = [RequestId(os.urandom(16), 1, 1, 1 << 40) for _ in range(SESSIONS_MAX // 8)]
        put = partial(encode_command, bytes([OperationKind.PUT]), [TAG.encode()], [b""])
        request = kv_pb2.BatchRequest(
            cluster_id=layout.cluster_id,
            partition_ids=[partition] * len(ids),
            kinds=[kv_pb2.SECTION_KIND_WRITE] * len(ids),
            bodies=map(put, ids),
        )
        with grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
            kv_pb2_grpc.KVStub(channel).Batch(request, timeout=60)
            response = admin_pb2_grpc.AdminStub(channel).GetMap(admin_pb2.GetMapRequest())
        return response.forgotten_through[partition]

    last_index = kv.read(TAG).receipt.index
    block_until(lambda: write_as_new_clients() > last_index)


@contextmanager
def paused(cluster: LocalCluster, names: Iterable[str]) -> Iterator[None]:
    with ExitStack() as stack:
        for name in names:
            cluster.pause(name)
            stack.callback(cluster.resume, name)
        yield


class Refuser(grpc.GenericRpcHandler):
    def service(self, _details: Any) -> Any:
        return grpc.unary_stream_rpc_method_handler(
            lambda _, context: context.abort(grpc.StatusCode.UNAVAILABLE, "no healthy upstream")
        )


@contextmanager
def refusing_proxy(cluster: LocalCluster) -> Iterator[None]:
    """Leads all clients to a server that answers as a gRPC proxy without backends does."""
    network = cluster._network
    links = [link for (caller, _), (link, _) in network._links.items() if caller is None]

    async def reset() -> None:
        for link in links:
            link.reset()

    with ThreadPoolExecutor(2) as threads, ExitStack() as stack:
        server = grpc.server(threads, [Refuser()])
        address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        server.start()
        stack.callback(lambda: server.stop(None).wait())
        for link in links:
            stack.enter_context(mock.patch.object(link, "_address", return_value=address))
        network._background.run(reset())
        yield


def is_outage_error(problem: Exception) -> bool:
    return isinstance(problem, Unavailable | OutcomeUnknown | grpc.RpcError)


def seen_by(probe: Probe, since_s: float) -> str:
    steps = [each for each in probe.steps if each.ended_s > since_s]
    if errors := [each.result for each in steps if each.has_failed]:
        return "error" if all(map(is_outage_error, errors)) else repr(errors)
    is_served = any(probe.is_idle or each.ended_s > since_s + IN_TRANSIT_S for each in steps)
    return "works" if is_served else "waits"


def recover(probes: list[Probe], within_s: float) -> None:
    """Waits until each client has succeeded in a new step."""
    since_s, counts = time.monotonic(), {}
    while late := [
        probe
        for probe in probes
        if not any(each.began_s > since_s and not each.has_failed for each in probe.steps)
    ]:
        assert time.monotonic() < since_s + within_s, [(p.row, p.name, p.steps[-1:]) for p in late]
        for probe in late:
            finished = sum(each.began_s > since_s and each.has_failed for each in probe.steps)
            if counts.get(id(probe)) != finished:
                counts[id(probe)] = finished
                probe.wake.set()
        time.sleep(0.1)


def sit_through(probes: list[Probe], outage: str, fault: Any, slack_s: float) -> None:
    table = manual()
    expected = {(each.row, each.name): table[each.row][outage] for each in probes}

    def differences() -> list[object]:
        return [
            (each.row, each.name, seen, [s for s in each.steps if s.has_failed][-1:])
            for each in probes
            if (seen := seen_by(each, since_s)) != expected[each.row, each.name]
        ]

    with fault:
        since_s = time.monotonic()
        for probe in probes:
            probe.wake.set()
        time.sleep(OUTAGES_S[outage])
        while differences() and time.monotonic() < since_s + 3 * TIMEOUT_S + slack_s:
            time.sleep(0.1)
        assert not differences(), (outage, differences())
    recover(probes, RECOVERY_S + slack_s)


def check_exactly_once(kv: Client, probe: Probe) -> None:
    results = [each.result for each in probe.steps if not each.has_failed]
    if probe.is_sequence:
        numbers = list(map(int, results))
        assert numbers == list(range(numbers[0], numbers[-1] + 1)), (probe.row, probe.name)
    if probe.counter:
        unknown = sum("UNKNOWN" in f"{each.result!r} {each.result}".upper() for each in probe.steps)
        assert 0 <= kv.get_record(probe.counter).version - len(results) <= unknown, probe.name


@contextmanager
def running(probes: list[Probe]) -> Iterator[None]:
    stop = Event()
    threads = [Thread(target=each.run, args=(stop,), daemon=True) for each in probes]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join(3 * TIMEOUT_S)


def feeders(stack: ExitStack, kv: Client, url: str, other_key: str) -> list[Probe]:
    """Returns the writers that give the followers news, more slowly than those can take them."""
    steps = [
        partial(kv.increment, NEWS),
        partial(kv.increment, f"news/{other_key}"),
        partial(clients.redis_py(stack, url), ["publish", "news", ""]),
    ]
    return [Probe("", "", lambda step=step: (step(), time.sleep(0.4))) for step in steps]


@pytest.mark.parametrize(
    ("outages", "slack_s"),
    [(["no partition has a majority"], 60), (list(OUTAGES_S), 0)],
    ids=["one outage", "all outages"],
)
def test_every_client_sees_what_the_manual_says_and_carries_on(
    outages: list[str], slack_s: float
) -> None:
    """`slack_s` extends the deadlines for a busy machine."""
    with ExitStack() as stack:
        cluster = stack.enter_context(LocalCluster(5, partitions=3, network_faults=True))
        kv = stack.enter_context(Client(cluster.endpoints, timeout_s=60))
        url, holders = cluster.start_redis(timeout_s=TIMEOUT_S), kv.locate(TAG).replicas
        other_key, pair = next(
            (key, pair)
            for key in map("{{{}}}".format, range(100))
            for pair in combinations(holders, 2)
            if not set(pair) <= set(kv.locate(key).replicas)
        )
        bystander = next(name for name in cluster.node_ids if name not in holders)
        probes = list(clients.writers(stack, cluster.endpoints))
        evict_sessions(cluster, kv)
        idle = list(probes)
        probes += clients.watchers(stack, cluster.endpoints, cluster.addresses[bystander])
        for library in (clients.redis_py, clients.ioredis):
            probes += clients.redis_clients(stack, url, library, other_key)
        assert {each.row for each in probes} == set(manual())
        with running(feeders(stack, kv, url, other_key)), running(probes):
            recover([each for each in probes if each not in idle], 60)
            time.sleep(8)
            leader, others = kv.locate(TAG).leader, set(cluster.node_ids) - {bystander}
            faults = {
                "a leader hangs": paused(cluster, [leader]),
                "the key's partition has no majority": paused(cluster, pair),
                "no partition has a majority": paused(cluster, others),
                "a proxy refuses all calls": refusing_proxy(cluster),
            }
            for outage in outages:
                sit_through(probes, outage, faults[outage], slack_s)
        for probe in probes:
            check_exactly_once(kv, probe)
