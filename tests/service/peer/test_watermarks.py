"""The comparison of watermarks in handshakes, where it must not refuse current data."""

from dataclasses import replace

from kvstore.cluster.ids import NodeId, PartitionId, ReplicaId
from kvstore.cluster.levels import LEVEL
from kvstore.cluster.partition.map import ClusterMap, ClusterSettings, NodeInfo, PartitionInfo
from kvstore.cluster.watermarks import LogProgress, Run, Watermark
from kvstore.net.wire.peer import PeerHandshake
from kvstore.server.service.peer.watermarks import PeerWatermarks

REPLICAS = _, PEER, _ = tuple(map(ReplicaId, (1, 2, 3)))
FIRST_RUN, SECOND_RUN = Run(10, first_batch=1), Run(20, first_batch=6)
SEEN = Watermark(FIRST_RUN.id, batch=9)
THREE_COPIES = ClusterMap(
    "the cluster",
    1,
    tuple(NodeInfo(each, NodeId(f"n{each}"), f"n{each}:1", each) for each in REPLICAS),
    (PartitionInfo(PartitionId(0), REPLICAS),),
    ClusterSettings(1, 3, 4096, 1 << 20),
)
LAST_COPY = replace(THREE_COPIES, partitions=(PartitionInfo(PartitionId(0), (PEER,)),))
RECOVERED = replace(THREE_COPIES, level=LEVEL, recovery_index=1000)
HANDSHAKE = PeerHandshake("the cluster", PEER, 1, "n2:1", LEVEL)
SHORT_LOG = LogProgress((FIRST_RUN, SECOND_RUN), synced_batch=5)


def a_witness(cluster_map, stops):
    """Returns the watermarks of a node with a short log, which has seen batch 9 of its peer.
    `stops` gets each reason why the node must leave its groups or exit."""
    watermarks = PeerWatermarks(
        SHORT_LOG,
        {PEER: SEEN},
        has_meta_leader=lambda: True,
        on_outdated=stops.append,
        on_left_behind=stops.append,
    )
    watermarks.update_map(cluster_map)
    return watermarks


def test_a_watermark_from_before_a_recovery_does_not_count_against_the_new_log():
    stops = []
    watermarks = a_witness(RECOVERED, stops)
    before = replace(HANDSHAKE, receiver_watermark=SEEN)
    assert watermarks.check_logs(PEER, before) is None
    assert not stops

    assert watermarks.check_logs(PEER, replace(before, recovery_index=1000)) is not None
    assert stops == ["node n2 has seen newer data"]


def test_a_witness_that_has_missed_a_recovery_neither_refuses_nor_records_the_new_log():
    watermarks = a_witness(THREE_COPIES, [])
    recovered = replace(HANDSHAKE, progress=SHORT_LOG, recovery_index=1000)
    assert watermarks.check_logs(PEER, recovered) is None

    longer = replace(recovered, progress=replace(SHORT_LOG, synced_batch=50))
    watermarks.record_accepted(PEER, longer)
    assert watermarks.watermark_of(PEER) == SEEN


def test_a_peer_is_checked_only_while_the_newest_map_has_other_copies_of_its_data():
    watermarks = a_witness(LAST_COPY, [])
    rolled_back = replace(HANDSHAKE, progress=SHORT_LOG)
    assert watermarks.check_logs(PEER, rolled_back) is None

    watermarks.update_map(THREE_COPIES)
    assert watermarks.check_logs(PEER, rolled_back).is_permanent

    watermarks.update_map(LAST_COPY)
    assert watermarks.check_logs(PEER, rolled_back) is None


def test_an_overtaken_handshake_of_the_same_run_is_accepted_and_lowers_no_watermark():
    watermarks = a_witness(THREE_COPIES, [])
    overtaken = replace(HANDSHAKE, progress=LogProgress((FIRST_RUN,), synced_batch=8))
    assert watermarks.check_logs(PEER, overtaken) is None

    watermarks.record_accepted(PEER, overtaken)
    assert watermarks.watermark_of(PEER) == SEEN


def test_a_peer_whose_own_log_lacks_a_watermark_is_no_witness():
    stops = []
    clone = replace(HANDSHAKE, progress=SHORT_LOG, receiver_watermark=SEEN)
    assert not a_witness(THREE_COPIES, stops).check_logs(PEER, clone).is_permanent
    assert not stops


def test_a_second_process_that_has_gone_on_does_not_stop_the_witness():
    stops = []
    watermarks = a_witness(THREE_COPIES, stops)
    gone_on = replace(HANDSHAKE, progress=replace(SHORT_LOG, served_run=SECOND_RUN.id))
    assert watermarks.check_logs(PEER, gone_on, is_second_process=True) is not None
    assert not stops

    assert watermarks.check_logs(PEER, gone_on) is not None
    assert len(stops) == 1
