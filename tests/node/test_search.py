"""A node without contact to a majority asks every known address where its peers are."""

from collections.abc import Iterable
from types import SimpleNamespace
from typing import Any, cast

from structlog.testing import capture_logs

from kvstore.cluster.addresses import AddressBook
from kvstore.cluster.ids import META_GROUP, ReplicaId
from kvstore.generated.kvstore.v1 import admin_pb2, map_pb2
from kvstore.net.status import CallFailed, Code
from kvstore.server.node.lookout.search import AddressSearch

ONE, TWO, THREE, FOUR = map(ReplicaId, (1, 2, 3, 4))


class SearchingNode:
    """A fake node n1 of three, at feature level 1, that has outdated addresses for its peers."""

    def __init__(self, maps: dict[str, map_pb2.ClusterMap], *, leads: bool = False) -> None:
        """If the node `leads` the meta group, it also knows a fourth node, which is not a voter."""
        self.alive = {ONE}
        self.queried: list[str] = []
        self._maps = maps
        addresses = {ONE: "a:1", TWO: "b:1", THREE: "c:1"} | ({FOUR: "d:1"} if leads else {})
        self.book = AddressBook(ONE, addresses, {})
        self.me, self.own_address = ONE, "a:1"
        nodes = [SimpleNamespace(replica=each, address=at) for each, at in addresses.items()]
        cluster_map = SimpleNamespace(
            cluster_id="c", level=1, voters=(ONE, TWO, THREE), nodes=nodes
        )
        self._host = SimpleNamespace(
            replicas={META_GROUP: SimpleNamespace(is_leader=leads)},
            meta=SimpleNamespace(map=cluster_map),
            contacts=SimpleNamespace(is_alive=self.alive.__contains__),
        )
        self._address_search = AddressSearch(
            cast("Any", self._host), cast("Any", self), ["named:1"], cast("Any", self._open)
        )

    def candidate_addresses(self) -> list[str]:
        return [address for ways in self.book.candidates().values() for address in ways]

    def addresses(self) -> dict[ReplicaId, str]:
        return self.book.current()

    def learn_addresses(self, addresses: dict[ReplicaId, str]) -> None:
        for replica, address in addresses.items():
            self.book.record_reported(replica, address)

    def learn_voters(self, voters: Iterable[ReplicaId]) -> None:
        pass

    def _open(self, address: str) -> Any:
        async def call(*_asked: object) -> admin_pb2.GetMapResponse:
            self.queried.append(address)
            if address not in self._maps:
                raise CallFailed(Code.UNAVAILABLE, "refused")
            return admin_pb2.GetMapResponse(map=self._maps[address])

        async def close() -> None:
            pass

        return SimpleNamespace(call=call, close=close)

    async def run(self, seconds: int = 1) -> None:
        for _ in range(seconds):
            await self._address_search.run()


def a_map(cluster_id: str, **addresses: str) -> map_pb2.ClusterMap:
    nodes = [
        map_pb2.Node(replica_id=int(name[1:]), node_id=name, address=address)
        for name, address in addresses.items()
    ]
    return map_pb2.ClusterMap(cluster_id=cluster_id, nodes=nodes)


async def test_one_reachable_address_is_enough_to_find_all_peers() -> None:
    node = SearchingNode({"named:1": a_map("c", n1="a:1", n2="new:2", n3="new:3")})
    await node.run()
    assert sorted(node.queried) == ["b:1", "c:1", "named:1"]
    assert node.book.candidates() == {TWO: ("new:2", "b:1"), THREE: ("new:3", "c:1")}


async def test_addresses_from_another_cluster_are_ignored() -> None:
    node = SearchingNode({"b:1": a_map("another", n2="new:2")})
    await node.run()
    assert node.book.candidates()[TWO] == ("b:1",)


async def test_a_node_in_contact_with_a_majority_does_not_search() -> None:
    node = SearchingNode({})
    node.alive.add(TWO)
    await node.run(5)
    assert node.queried == []


async def test_the_leader_asks_the_others_where_a_silent_node_is() -> None:
    """The silent node may not know the leader yet, and has reported its new address only to n2."""
    node = SearchingNode({"b:1": a_map("c", n4="new:4"), "c:1": a_map("c", n4="d:1")}, leads=True)
    node.alive |= {TWO, THREE}
    await node.run(5)
    assert sorted(node.queried) == ["b:1", "c:1"]
    assert node.book.candidates()[FOUR] == ("new:4", "d:1")
    node.alive.add(FOUR)
    await node.run(5)
    assert len(node.queried) == 2


async def test_a_node_that_finds_no_peer_logs_the_addresses_that_it_tried() -> None:
    node = SearchingNode({})
    with capture_logs() as logs:
        for _ in range(10):
            await node.run()
    (entry,) = logs
    assert entry["tried"] == ["b:1", "c:1", "named:1"]
