"""The Redis gateway, with a real client, on a simulated cluster that loses its majority."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.redis.server.gateway import GatewaySettings, RedisGateway
from tests.redis.server.conftest import Peer, encoded
from tests.redis.server.test_read_only_waits import POPS
from tests.simulation.stage import Stage, a_stage

FILL = "RPUSH list a b", "ZADD sorted 1 a", "XADD log 1 f v"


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


def test_a_blocked_worker_outwaits_the_push_that_serves_it(site: Site) -> None:
    worker = site.send("BLPOP list 0")
    site.stage.wait(2)
    with site.outage(from_write=1):
        assert site.replies(site.send("RPUSH list a"), 5.5)[0].startswith("-UNKNOWN")
        assert site.replies(worker, 10) == []
    assert site.replies(worker, 8) == [[b"list", b"a"]]


@pytest.mark.parametrize("is_blocked", [False, True])
@pytest.mark.parametrize("leaves", [False, True])
def test_a_pop_in_doubt_ends_at_its_timeout_or_with_its_client(
    site: Site, is_blocked: bool, leaves: bool
) -> None:
    if not is_blocked:
        site.ask("RPUSH list a")
    with site.outage(from_write=1):
        worker = site.send(f"BLPOP list {0 if leaves else 9}", closes_after_s=9 if leaves else None)
        site.stage.wait(1)
        site.send("RPUSH list b")
        assert site.replies(worker, 7.5) == []
        assert [each[:8] for each in site.replies(worker, 2)] == ([] if leaves else ["-UNKNOWN"])
        (user,) = site.gateway.shared.users
        assert not user.scheduler.is_busy(b"redis/0/list")


def test_a_cache_read_ends_at_the_timeout_and_keeps_its_connection(site: Site) -> None:
    with site.outage():
        peer = site.send("GET key")
        assert site.replies(peer, 5.1)[0].startswith("-LOADING")
        assert not peer.is_closed


def test_a_lost_partition_delays_the_next_key_of_a_connection_by_one_timeout(site: Site) -> None:
    site.ask("SET {b} healthy")
    lost = site.program.run(site.program.kv.locate("redis/0/list")).partition
    site.program.holds = lambda _node, request: lost in getattr(request, "partition_ids", ())
    error, _, value = site.replies(site.send("GET list", "SELECT 0", "GET {b}"), 5.2)
    assert (error[:9], value) == ("-TRYAGAIN", b"healthy")


def test_a_stalled_pipeline_fails_within_twice_the_timeout(site: Site) -> None:
    with site.outage():
        replies = site.replies(site.send(*[f"SET {each} 1 NX" for each in range(100)]), 10)
    assert [each[:9] for each in replies] == ["-TRYAGAIN"] * 100


@pytest.mark.parametrize("outage_s", [0, 1.5])
def test_all_commands_run_that_were_sent_just_before_a_close(site: Site, outage_s: float) -> None:
    with site.outage():
        site.send(*["INCR count"] * 2000, closes_after_s=0)
        site.stage.wait(outage_s)
    site.stage.wait(6)
    assert site.ask("GET count") == [b"2000"]


def test_a_gateway_that_reads_a_close_late_drops_nothing(site: Site) -> None:
    with site.outage():
        site.send(*["INCR count"] * 600, closes_after_s=0.01)
        site.stage.wait(0.005)
        site.program._loop.pause()
        site.stage.wait(1.5)
        site.program._loop.resume()
    site.stage.wait(6)
    assert site.ask("GET count") == [b"600"]


@pytest.mark.parametrize(
    "commands", [["SET other 1"] * 300, ["SET other 1 NX"], ["MULTI", "GET a"]]
)
def test_the_commands_of_a_client_that_gave_up_are_dropped(site: Site, commands: list[str]) -> None:
    with site.outage():
        site.send(*commands, "SET price old", "EXEC", closes_after_s=2)
        site.stage.wait(3)
    site.stage.wait(6)
    assert site.ask("GET price") == [None]
