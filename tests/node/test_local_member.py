"""How a node finds its replica id: from its data directory, its settings or the cluster."""

import asyncio
from dataclasses import replace
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import cast

import pytest

from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.cluster.levels import LEVEL
from kvstore.errors import ConfigurationError
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import Code
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.server.node.datadir.data_directory import DataDirectory
from kvstore.server.node.dependencies import NodeDependencies
from kvstore.server.node.joining.admission import first_step, join_if_needed
from kvstore.server.node.joining.callers import Calls
from kvstore.server.node.local_member import (
    LocalMember,
    find_local_member,
    incarnation_ended_error,
    record_cluster,
)
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.settings.settings_sources import load_settings
from kvstore.server.service.peer.rejection import rejection_from_peer
from tests.cluster.partition.maps import map_of
from tests.service.admin.test_rejoin import GRANTED, Nodes, Responder, fails

N2 = NodeId("n2")
PATH = "/data/n2"
DAMAGE = "segment 3 is damaged at byte 20000"
MEMBERS = {ReplicaId(1): "a:1", ReplicaId(4): "b:1"}
"""The members in the cluster's rejoin response."""


DEADLINE_S = 10.0


def accept_rejoin(request: object) -> object:
    return pb.StatusResponse() if isinstance(request, pb.StatusRequest) else GRANTED


def ids(*numbers: int) -> frozenset[ReplicaId]:
    return frozenset(map(ReplicaId, numbers))


class Start:
    """A starting node that must find its replica id, and the fake peers that it may ask."""

    def __init__(self, *, rejoin: bool = False, nodes: str = "n10=c,n2=b,n1=a") -> None:
        addresses = nodes.replace(",", ":1,") + ":1"
        self.settings: NodeSettings = load_settings(
            {
                "node_id": N2,
                "listen": "b:1",
                "data_dir": PATH,
                "initial_nodes": addresses,
                "rejoin": rejoin,
            }
        )
        self.files = MemoryFileSystem()
        self.others = Nodes()
        self.stored_map = None
        self._random = Random(2)  # shared, so that incarnations differ

    def respond_with(self, answer: Responder) -> None:
        """Makes every address respond with `answer`, including the node's own."""
        self.others.responders = {address: [answer] for address in ("a:1", "b:1", "c:1")}

    def open(self) -> DataDirectory:
        return DataDirectory.open(PATH, N2, self.files, 1, self._random)

    async def find_member(self, directory: DataDirectory) -> LocalMember:
        """Finds the membership, with only the dependencies that joining may use."""
        dependencies = SimpleNamespace(level=LEVEL, open_channel=self.others.open, random=Random(1))
        calls = Calls(receivers={4})
        step = first_step(self.settings, directory)
        await join_if_needed(
            step, self.settings, directory, cast("NodeDependencies", dependencies), calls
        )
        return find_local_member(self.settings, directory, self.stored_map)

    async def local_member(self) -> LocalMember:
        directory = self.open()
        try:
            return await self.find_member(directory)
        finally:
            directory.close()

    def record_identity(self, replica: int, *, damage: str | None = None) -> None:
        directory = self.open()
        directory.record_identity("the cluster", ReplicaId(replica))
        if damage is not None:
            directory.mark_damaged(damage)
        directory.close()


# Without contacting the cluster


async def test_a_first_start_assigns_replica_ids_in_the_natural_order_of_names() -> None:
    start = Start()
    assert await start.local_member() == LocalMember(
        me=ReplicaId(2),
        founders=ids(1, 2, 3),
        addresses={ReplicaId(1): "a:1", ReplicaId(2): "b:1", ReplicaId(3): "c:1"},
    )
    assert start.others.requests == []


async def test_the_recorded_replica_id_overrides_the_position_in_the_list() -> None:
    start = Start()
    start.record_identity(3)
    assert (await start.local_member()).me == 3
    assert start.others.requests == []


async def test_a_joined_node_uses_its_recorded_replica_id_and_members() -> None:
    """The settings name only the founders of the cluster."""
    start = Start()
    directory = start.open()
    directory.begin_incarnation("the cluster", ReplicaId(4), MEMBERS)
    directory.close()
    assert await start.local_member() == LocalMember(ReplicaId(4), ids(), MEMBERS)


def supervised(nodes: str, **changes: object) -> NodeSettings:
    return Start(nodes=nodes).settings.model_copy(update={"auto_join": True, **changes})


@pytest.mark.parametrize(
    "changed",
    [
        supervised("n1=a,n2=b"),
        supervised("n1=a,n2=b,n3=c,n4=d,n5=e"),
        supervised("n2=b", initial_nodes={"n1": "a:1"}, join=("a:1",)),
    ],
    ids=["fewer", "more", "without this node"],
)
async def test_a_founder_keeps_its_voters_when_the_initial_nodes_change(
    changed: NodeSettings,
) -> None:
    start = Start()
    start.record_identity(2)
    start.stored_map = map_of()
    start.settings = changed
    member = await start.local_member()
    assert (member.me, member.initial_voters(member.founders)) == (2, ids(1, 2, 3))
    assert member.addresses[member.me] == "b:1"
    assert start.others.requests == []


async def test_a_joined_node_does_not_become_a_founder_when_the_initial_nodes_grow() -> None:
    start = Start(nodes="n1=a,n10=c,n11=d,n2=b")
    directory = start.open()
    directory.begin_incarnation("the cluster", ReplicaId(4), MEMBERS)
    directory.close()
    member = await start.local_member()
    assert member.initial_voters(member.founders) == ids()


async def test_rejoin_is_ignored_if_the_node_has_data() -> None:
    start = Start(rejoin=True)
    start.record_identity(2)
    local_member = await start.local_member()
    assert local_member.me == 2
    assert start.others.requests == []


def test_only_a_founder_starts_with_the_founders_as_voters() -> None:
    founder = LocalMember(ReplicaId(2), ids(1, 2, 3), {})
    assert founder.initial_voters(ids(1, 2)) == ids(1, 2)
    later = LocalMember(ReplicaId(4), ids(1, 2, 3), {})
    assert later.initial_voters(ids(1, 2, 3)) == ids()


# Lost data


async def test_a_wiped_node_rejoins_with_the_replica_id_that_the_cluster_assigns() -> None:
    start = Start(rejoin=True)
    start.respond_with(accept_rejoin)
    directory = start.open()
    incarnation = directory.incarnation
    local_member = await start.find_member(directory)
    assert local_member == LocalMember(ReplicaId(4), ids(), MEMBERS)
    assert directory.incarnation == incarnation, "it keeps the incarnation that it requested"
    *_map_requests, (asked, request) = start.others.requests
    assert asked != start.settings.advertised_address, "it does not ask itself"
    assert request == pb.RejoinRequest(
        node_id=N2, replica_id=0, life=0, new_life=incarnation, level=LEVEL
    )


async def test_a_new_replica_id_is_durable_before_it_is_used() -> None:
    start = Start(rejoin=True)
    start.respond_with(accept_rejoin)
    await start.find_member(start.open())
    start.files.crash()
    directory = start.open()
    assert (directory.cluster_id, directory.replica_id) == ("the cluster", 4)
    assert directory.members == MEMBERS


# Damaged data


async def test_a_damaged_node_sets_its_data_aside_and_begins_a_new_incarnation() -> None:
    start = Start()
    start.record_identity(2, damage=DAMAGE)
    start.files.make_folder(f"{PATH}/log")
    start.respond_with(accept_rejoin)
    directory = start.open()
    incarnation, damage = directory.incarnation, directory.damage
    assert damage is not None
    local_member = await start.find_member(directory)
    assert local_member == LocalMember(ReplicaId(4), ids(), MEMBERS)
    ((_, request),) = start.others.requests
    assert request == pb.RejoinRequest(
        node_id=N2,
        replica_id=2,
        life=incarnation,
        new_life=damage.next_incarnation,
        level=LEVEL,
    )
    assert directory.incarnation == damage.next_incarnation
    assert directory.damage is None
    assert not start.files.exists(f"{PATH}/log"), "set aside"
    assert start.files.exists(f"{PATH}/set-aside/log")


async def test_a_damaged_founder_asks_the_nodes_that_joined_it() -> None:
    start = Start(nodes="n2=b")
    directory = start.open()
    directory.record_identity("the cluster", ReplicaId(1))
    record_cluster(start.settings, directory, replace(map_of(), level=LEVEL))
    directory.mark_damaged(DAMAGE)
    directory.close()
    start.files.crash()
    start.others.responders = {"10.0.0.3:7400": [accept_rejoin]}
    assert (await start.local_member()).me == 4


def test_only_peers_that_the_settings_do_not_name_are_recorded() -> None:
    """The file of a cluster that never changes stays as it is."""
    start = Start()
    start.settings = start.settings.model_copy(update={"join": ("10.0.0.1:7400",)})
    directory = start.open()
    record_cluster(start.settings, directory, replace(map_of(), level=LEVEL))
    assert directory.peers == ("10.0.0.3:7400",)


async def test_damage_takes_precedence_over_a_replica_id_that_contradicts_the_settings() -> None:
    """The rejoin request names the node's former replica id."""
    start = Start(rejoin=True)
    start.record_identity(3, damage=DAMAGE)
    start.respond_with(accept_rejoin)
    assert (await start.local_member()).me == 4
    ((_, request),) = start.others.requests
    assert request.replica_id == 3


async def test_an_interrupted_start_requests_the_same_incarnation_again() -> None:
    """Otherwise the cluster would assign two replica ids to one node."""
    start = Start()
    start.record_identity(2, damage=DAMAGE)
    asked = asyncio.Event()
    nobody_leads = fails(Code.UNAVAILABLE, "no leader")

    def answer(request: pb.RejoinRequest) -> pb.RejoinResponse:
        asked.set()
        return nobody_leads(request)

    start.respond_with(answer)
    for _ in range(2):
        asked.clear()
        broken_off = asyncio.create_task(start.local_member())
        await asyncio.wait_for(asked.wait(), DEADLINE_S)
        broken_off.cancel()
        with pytest.raises(asyncio.CancelledError):
            await broken_off
    start.respond_with(accept_rejoin)
    await start.local_member()
    incarnations = {(request.life, request.new_life) for _, request in start.others.requests}
    assert len(start.others.requests) >= 3
    assert len(incarnations) == 1


@pytest.mark.parametrize("nodes", ["n1=a,n2=b", "n2=b"])
async def test_a_refused_rejoin_changes_nothing_and_suggests_kvstore_inspect(nodes: str) -> None:
    start = Start(nodes=nodes)
    start.record_identity(2 if "n1" in nodes else 1, damage=DAMAGE)
    start.files.make_folder(f"{PATH}/log")
    start.respond_with(fails(Code.FAILED_PRECONDITION, "what is here may be the last copy"))
    directory = start.open()
    damage, incarnation = directory.damage, directory.incarnation
    with pytest.raises(ConfigurationError) as failure:
        await start.find_member(directory)
    message = str(failure.value)
    assert message.startswith(f"node n2 cannot use the data in {PATH} ({DAMAGE}), and ")
    assert "may be the last copy" in message
    assert message.endswith(f"Look closer with `kvstore inspect {PATH}`")
    assert (directory.damage, directory.incarnation) == (damage, incarnation)
    assert start.files.exists(f"{PATH}/log")
    assert start.others.is_open == 0
    assert bool(start.others.requests) == ("n1" in nodes), "it never asks itself"


# The error when the cluster has recorded another incarnation


@pytest.mark.parametrize(
    ("took_part", "advice"),
    [
        (
            False,
            "this node's data in /data/n2 were lost. Start it with --rejoin to replace them",
        ),
        (
            True,
            "the data in /data/n2 are no longer usable. Move them away, and start with --rejoin"
            " to replace them, or with --join if the node was removed",
        ),
    ],
)
def test_the_error_for_an_ended_incarnation_explains_how_to_rejoin(
    took_part: bool, advice: str
) -> None:
    start = Start()
    if took_part:
        start.record_identity(2)
    rejection = rejection_from_peer("replica 2 is registered with another incarnation")
    over = incarnation_ended_error(rejection, start.open(), Path(PATH))
    assert str(over) == f"replica 2 is registered with another incarnation: {advice}"
