"""A stored recovery plan of releases 0.13.0 to 0.15.0 has the effect that it had on their nodes."""

import pytest

from kvstore.cluster.ids import group_of
from kvstore.cluster.lineage import RecoveryRecord
from kvstore.codec.meta import encode_map
from kvstore.generated.kvstore.v1 import recovery_pb2 as pb
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.security.access import Access
from kvstore.security.access_format import encode_access
from kvstore.server.node.recovery.rewrite import RecoveryRewrite
from kvstore.server.storage.state.partition_state import PartitionState
from tests.support.small_maps import a_map


@pytest.mark.parametrize(("start_history", "since"), [(True, 1000), (False, None)])
def test_a_plan_starts_the_histories_only_if_it_says_so(start_history, since):
    cluster_map = a_map((1, 2, 3), recovery=RecoveryRecord(1000, 1))
    plan = pb.ThawRequest(
        term=9,
        map=encode_map(cluster_map),
        access=encode_access(Access()),
        start_history=start_history,
    )
    engine = MemoryEngine()
    RecoveryRewrite.from_plan(plan).write_states(engine, 1)
    assert PartitionState(engine, group_of(0)).history.since == since
