"""The Redis gateway, with a real client, on a simulated cluster that loses its majority."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.gateways.redis.server.limits import PIPELINED_KEYS_MAX
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.redis.server.conftest import Peer, encoded
from tests.redis.server.test_read_only_waits import POPS
from tests.simulation.stage import Stage, a_stage

FILL = "RPUSH list a b", "ZADD sorted 1 a", "XADD log 1 f v"
OVER_ONE_TRANSACTION = PIPELINED_KEYS_MAX + 50
"""A pipeline of this many small writes has commands that wait for an earlier commit."""


class Site:
    def __init__(self, stage: Stage) -> None:
        self.stage, self.program = stage, stage.program()
        self.gateway = RedisGateway(lambda _token: self.program.kv, GatewaySettings())
        self.ask("XGROUP CREATE log g 0 MKSTREAM")

    def send(self, *commands: str, closes_after_s: float | None = None) -> Peer:
        async def connect() -> Peer:
            peer = Peer(self.gateway)
            peer.protocol.data_received(b"".join(map(encoded, commands)))
            if closes_after_s is not None:
                asyncio.get_running_loop().call_later(closes_after_s, peer.close)
            return peer

        return self.program.run(connect())

    def ask(self, *commands: str) -> list[Any]:
        peer = self.send(*commands)
        return [self.program.run(peer.reply()) for _ in commands]

    def replies(self, peer: Peer, after_s: float) -> list[Any]:
        self.stage.wait(after_s)
        return [peer.replies.get_nowait() for _ in range(peer.replies.qsize())]

    @contextmanager
    def outage(self, *, from_write: int = 0) -> Iterator[None]:
        """Pauses all nodes: at once, or just as the gateway sends its write of that number."""

        def count_down(_node: str, request: Any) -> bool:
            nonlocal from_write
            from_write -= kv_pb2.SECTION_KIND_WRITE in getattr(request, "kinds", ())
            for node in self.stage.cluster.nodes if from_write <= 0 else ():
                node.pause()
            return False

        self.program.holds = count_down
        yield
        self.program.release()
        for node in self.stage.cluster.up_nodes:
            node.resume()


@pytest.fixture
def site() -> Iterator[Site]:
    with a_stage() as stage:
        yield Site(stage)


@pytest.mark.parametrize("kind", ["", "P", "S"])
def test_a_subscription_waits_through_the_outage(site: Site, kind: str) -> None:
    with site.outage():
        peer = site.send(f"{kind}SUBSCRIBE news")
        assert site.replies(peer, 15) == []
    assert len(site.replies(peer, 6)) == 1
    site.ask(f"{kind.strip('P')}PUBLISH news hello")
    assert site.replies(peer, 1)[0][-1] == b"hello"


@pytest.mark.parametrize(
    ("pop", "reply", "write"),
    [*[(*each, 1) for each in POPS], ("BLMOVE list {{b}} LEFT LEFT {s}", b"a", 2)],
)
def test_a_pop_whose_commit_is_in_doubt_gets_its_element(
    site: Site, pop: str, reply: object, write: int
) -> None:
    site.ask(*FILL)
    site.stage.wait(1)
    with site.outage(from_write=write):
        worker = site.send(pop.format(s=60))
        assert site.replies(worker, 15) == []
    assert site.replies(worker, 8) == [reply]


def test_a_blocked_worker_and_the_push_that_serves_it_outwait_the_outage(site: Site) -> None:
    worker = site.send("BLPOP list 0")
    site.stage.wait(2)
    with site.outage(from_write=1):
        pusher = site.send("RPUSH list a")
        assert site.replies(pusher, 15) == site.replies(worker, 0) == []
    assert (site.replies(worker, 8), site.replies(pusher, 0)) == ([[b"list", b"a"]], [1])


@pytest.mark.parametrize("is_blocked", [False, True])
@pytest.mark.parametrize("leaves", [False, True])
def test_a_pop_in_doubt_outlasts_its_timeout_but_ends_with_its_clients(
    site: Site, is_blocked: bool, leaves: bool
) -> None:
    if not is_blocked:
        site.ask("RPUSH list a")
    with site.outage(from_write=1):
        worker = site.send("BLPOP list 7", closes_after_s=9 if leaves else None)
        site.stage.wait(1)
        site.send("RPUSH list a", closes_after_s=2)
        assert site.replies(worker, 20) == []
        (user,) = site.gateway.shared.users
        assert user.scheduler.is_busy(b"redis/0/list") != leaves
    assert site.replies(worker, 8) == ([] if leaves else [[b"list", b"a"]])


@pytest.mark.parametrize("write", [0, 1, 2])
@pytest.mark.parametrize("gets", [0, 1], ids=["alone", "pipelined"])
@pytest.mark.parametrize("command", ["INCR count", "SET count 1", "MSET count 1 {b} 1"])
def test_a_write_takes_effect_once_whenever_the_outage_begins(
    site: Site, command: str, gets: int, write: int
) -> None:
    with site.outage(from_write=write):
        peer = site.send(command, *["GET count"] * gets)
        replies = site.replies(peer, 30)
    reply = 1 if command.startswith("INCR") else "OK"
    assert replies + site.replies(peer, 10) == [reply, *[b"1"] * gets]
    assert site.program.run(site.program.kv.get_record("redis/0/count")).version == 1


def test_a_lost_partition_delays_only_the_connections_that_need_it(site: Site) -> None:
    site.ask("SET {b} healthy")
    lost = site.program.run(site.program.kv.locate("redis/0/list")).partition
    site.program.holds = lambda _node, request: lost in getattr(request, "partition_ids", ())
    waiting = site.send("GET list", "SELECT 0", "GET {b}")
    site.send("SET list 1", closes_after_s=1)
    for _ in range(4):
        assert site.replies(site.send("GET {b}", "INCR {b}n"), 0.5)[0] == b"healthy"
        assert site.replies(waiting, 3) == []


@pytest.mark.parametrize("write", [0, 1, 3])
def test_a_long_pipeline_keeps_its_order_through_an_outage(site: Site, write: int) -> None:
    with site.outage(from_write=write):
        peer = site.send(*[f"RPUSH events {each}" for each in range(1000)])
        replies = site.replies(peer, 12)
    assert replies + site.replies(peer, 10) == list(range(1, 1001))
    assert site.ask("LRANGE events 0 -1") == [[b"%d" % each for each in range(1000)]]


@pytest.mark.parametrize("timeout_s", [0.3, 4.9, 7])
@pytest.mark.parametrize(
    ("write", "removal"),
    [
        (["SET k stale"], "DEL k"),
        (["SET k stale"], "FLUSHDB"),
        (["SET k stale"], "GET k"),
        (["SADD k member"], "SREM k member"),
        (["MULTI", "SET k 1", "SET {b} 1", "EXEC"], "DEL k"),
        (["MULTI", "SET k 1", "SET {b} 1", "EXEC"], "EXISTS {b}"),
    ],
    ids=lambda each: each if isinstance(each, str) else each[0],
)
def test_a_write_whose_client_has_left_takes_effect_before_the_next_command_or_never(
    site: Site, write: list[str], removal: str, timeout_s: float
) -> None:
    """The network delays the request that decides the write, and all its retries."""
    program, name = site.program, removal.replace("FLUSHDB", "- k").split()[1]
    writes = iter(range(len(write) > 1, -1000, -1))

    def is_deciding(_node: str, request: Any) -> bool:
        return kv_pb2.SECTION_KIND_WRITE in getattr(request, "kinds", ()) and next(writes) <= 0

    program.holds = is_deciding
    site.send(*write, closes_after_s=timeout_s)
    site.stage.wait(timeout_s + 0.01)
    peer = site.send(removal, f"EXISTS {name}")
    replies = site.replies(peer, 1)
    program.release()
    replies += site.replies(peer, 15)
    assert site.ask(f"EXISTS {name}") == replies[1:] in ([0], [1])
    assert removal != "GET k" or (replies[0] is not None) == replies[1]


@pytest.fixture
def site_with_a_reserve() -> Iterator[Site]:
    with a_stage(disk_reserve_bytes=1 << 20) as stage:
        yield Site(stage)


@pytest.mark.parametrize("free_bytes", [900 << 10, 100 << 10])
@pytest.mark.parametrize("command", ["SET a 1", "INCR a", "MSET a 1 {b} 1"])
def test_a_full_disk_is_an_error_at_once(site_with_a_reserve, command, free_bytes) -> None:
    site = site_with_a_reserve
    for node in site.stage.cluster.nodes:
        node.files.capacity_bytes = node.files.used_bytes + free_bytes
    site.stage.wait(5)
    assert "short of space" in site.replies(site.send(command), 3)[0]
    refusal, value = site.replies(site.send(command, "SELECT 0", "GET a"), 0.6)[::2]
    assert (refusal[:9], value) == ("-TRYAGAIN", None)


def test_one_full_disk_causes_no_error(site_with_a_reserve) -> None:
    site = site_with_a_reserve
    partition = site.program.run(site.program.kv.locate("redis/0/a")).partition
    files = site.stage.leader(partition).files
    files.capacity_bytes = files.used_bytes + (100 << 10)
    peer = site.send(*["INCR a", "SELECT 0"] * 2000)
    assert site.replies(peer, 15)[::2] == list(range(1, 2001))


def test_a_stopping_gateway_lets_commands_outwait_a_short_outage(site: Site) -> None:
    with site.outage():
        peer = site.send("INCR count")
        site.stage.wait(1)
        stop = site.program.start(site.gateway.__aexit__())
        assert site.replies(peer, 6) == []
    site.stage.result(stop)
    assert site.replies(peer, 0) == [1]


def test_a_stopping_gateway_ends_in_a_long_outage_without_an_error_reply(site: Site) -> None:
    with site.outage():
        peer = site.send("INCR count")
        site.stage.wait(1)
        site.program.run(site.gateway.__aexit__())
        assert (site.replies(peer, 0), peer.is_closed) == ([], True)


@pytest.mark.parametrize("outage_s", [0, 1.5])
def test_all_commands_run_that_were_sent_just_before_a_close(site: Site, outage_s: float) -> None:
    with site.outage():
        site.send(*["INCR count"] * 2000, closes_after_s=0)
        site.stage.wait(outage_s)
    site.stage.wait(6)
    assert site.ask("GET count") == [b"2000"]


def test_a_gateway_that_reads_a_close_late_drops_nothing(site: Site) -> None:
    with site.outage():
        site.send(*["INCR count"] * OVER_ONE_TRANSACTION, closes_after_s=0.01)
        site.stage.wait(0.005)
        site.program._loop.pause()
        site.stage.wait(1.5)
        site.program._loop.resume()
    site.stage.wait(6)
    assert site.ask("GET count") == [b"%d" % OVER_ONE_TRANSACTION]


@pytest.mark.parametrize(
    "commands", [["SET other 1"] * OVER_ONE_TRANSACTION, ["SET other 1 NX"], ["MULTI", "GET a"]]
)
def test_the_commands_of_a_client_that_gave_up_are_dropped(site: Site, commands: list[str]) -> None:
    with site.outage():
        site.send(*commands, "SET price old", "EXEC", closes_after_s=2)
        site.stage.wait(3)
    site.stage.wait(6)
    assert site.ask("GET price") == [None]
