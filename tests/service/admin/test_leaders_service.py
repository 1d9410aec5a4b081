"""`PreferLeaders` calls: how the leader of the meta group sets the preferred leaders."""

from __future__ import annotations

import re
from types import SimpleNamespace
from typing import Any, cast

import pytest

from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import META_GROUP, ReplicaId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import MetaCommand, apply
from kvstore.codec.limits import Limits
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import CallFailed
from kvstore.net.wire.map import map_from_wire, map_to_wire
from kvstore.service.admin import admin_service
from kvstore.service.admin.admin_service import AdminService
from kvstore.service.node_context import NodeContext
from kvstore.service.rpc.handlers import with_error_status
from tests.cluster.partition.maps import map_of


class Leader:
    """A fake leader of the meta group, with an admin service."""

    def __init__(self, cluster_map: ClusterMap | None) -> None:
        self.map = cluster_map
        self.is_leader = True
        self.proposed = 0
        self.refusal: ProposalRefused | None = None
        self.is_cut_off = False
        host = SimpleNamespace(
            replicas={META_GROUP: self}, meta=self, propose_meta=self.propose_meta
        )
        this_node = SimpleNamespace(host=host, map_message=self.map_message)
        self.service = AdminService(cast("NodeContext", this_node), cast("Any", None), 0.001)

    def propose_meta(self, command: MetaCommand) -> None:
        if self.refusal is not None:
            raise self.refusal
        self.proposed += 1
        if not self.is_cut_off:
            self.map = apply(self.map, command).state

    def map_message(self) -> Any:
        assert self.map is not None
        return map_to_wire(self.map, Limits(), {})

    async def prefer_leaders(self, node_id: str) -> list[ReplicaId] | str:
        """Calls `PreferLeaders`. Returns each partition's preferred leader, or the error as
        text."""
        request = pb.PreferLeadersRequest(node_id=node_id)
        try:
            response = await with_error_status(self.service.prefer_leaders)(request, object())
        except CallFailed as end:
            return f"{end.code.name} {end.trailers['kvstore-outcome']}: {end.details}"
        partitions = map_from_wire(response.map).partitions
        return [info.preferred_leader for info in partitions]


async def test_leaders_are_gathered_and_spread_each_by_one_command() -> None:
    leader = Leader(map_of(3, 6))
    assert await leader.prefer_leaders("n2") == [2] * 6
    assert await leader.prefer_leaders("n2") == [2] * 6
    assert leader.proposed == 1
    spread = await leader.prefer_leaders("")
    assert sorted(spread) == [1, 1, 2, 2, 3, 3]
    assert await leader.prefer_leaders("") == spread
    assert leader.proposed == 2


async def test_the_error_for_an_unknown_node_lists_the_existing_nodes() -> None:
    leader = Leader(map_of(3, 6))
    error = await leader.prefer_leaders("n9")
    assert error == "INVALID_ARGUMENT definite: node is 'n9'; the cluster has n1, n2, n3"
    assert leader.proposed == 0


async def test_a_node_that_cannot_propose_the_change_reports_why() -> None:
    leader = Leader(map_of(3, 6))
    leader.is_leader = False
    assert "does not lead the meta group" in str(await leader.prefer_leaders("n1"))
    starting = Leader(None)
    assert "UNAVAILABLE definite: the cluster is still starting" in str(
        await starting.prefer_leaders("n1")
    )
    leader.is_leader, leader.refusal = True, ProposalRefused("leadership is being handed over")
    assert re.match("UNAVAILABLE definite: .*handed over", str(await leader.prefer_leaders("n1")))


async def test_a_proposal_that_times_out_without_a_quorum_has_an_unknown_outcome(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(admin_service, "_PREFER_TIMEOUT_S", 0.02)
    leader = Leader(map_of(3, 6))
    leader.is_cut_off = True
    assert str(await leader.prefer_leaders("n1")).startswith(
        "DEADLINE_EXCEEDED unknown: no majority"
    )
