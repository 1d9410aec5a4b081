"""Consumer groups, HyperLogLogs, positions and the setting of notifications reach a standby."""

from typing import Any

from kvstore import AsyncClient
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from tests.datatools.mirror.sites import crash, two_sites
from tests.redis.server.conftest import Peer

QUESTIONS = (
    "XINFO STREAM jobs FULL COUNT 0",
    "PFCOUNT visitors",
    "GEOSEARCH places FROMLONLAT 13 52 BYRADIUS 100 km WITHDIST",
    "CONFIG GET notify-keyspace-events",
)


async def ask(client: AsyncClient, *requests: str) -> list[Any]:
    async with RedisGateway(lambda _token: client, GatewaySettings()) as gateway:
        return await Peer(gateway).pipeline(*requests)


def test_a_promoted_standby_continues_where_its_source_stopped() -> None:
    with two_sites() as sites:

        def at(site: Any, *requests: str) -> list[Any]:
            return sites.run(ask(sites.kv.client(site), *requests))

        entries = [f"XADD jobs {number} f {number:040}" for number in range(1, 301)]
        at(sites.a, *entries, "XGROUP CREATE jobs g 0", "PFADD visitors a b")
        mirror = sites.mirror()
        mirror.catch_up()
        at(
            sites.a,
            "CONFIG SET notify-keyspace-events Et",
            "XREADGROUP GROUP g a COUNT 299 STREAMS jobs >",
            "XACK jobs g 1 150",
            "GEOADD places 13.4 52.5 berlin",
        )
        before = at(sites.a, *QUESTIONS)
        mirror.catch_up()
        mirror.end_process()
        crash(sites.a)
        sites.promote(sites.kv.b)

        assert at(sites.b, *QUESTIONS) == before
        new, pending = at(sites.b, "XREADGROUP GROUP g b STREAMS jobs >", "XPENDING jobs g")
        assert new == [[b"jobs", [[b"300-0", [b"f", b"%040d" % 300]]]]]
        assert pending == [298, b"2-0", b"300-0", [[b"a", b"297"], [b"b", b"1"]]]
