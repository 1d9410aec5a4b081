"""Peer handshakes: which nodes are accepted, with which incarnation, and at which address."""

from dataclasses import replace

import pytest

from kvstore.cluster.addresses import AddressBook
from kvstore.cluster.ids import NodeId, PartitionId, ReplicaId
from kvstore.cluster.levels import BASE_LEVEL, BASE_RELEASE, LEVEL, RELEASE
from kvstore.cluster.partition.map import ClusterMap, ClusterSettings, NodeInfo, PartitionInfo
from kvstore.cluster.partition.meta import ReplaceReplica, apply
from kvstore.cluster.watermarks import LogProgress, Run
from kvstore.net.wire.peer import PeerHandshake
from kvstore.server.service.peer.handshake import _TOO_OLD_TICKS, PeerHandshakes
from kvstore.server.service.peer.watermarks import PeerWatermarks

NODES = {"n1": "a:1", "n2": "b:1", "n3": "c:1"}
ONE, TWO, THREE, FOUR, FIVE = map(ReplicaId, (1, 2, 3, 4, 5))
ADDRESSES = {ONE: "a:1", TWO: "b:1", THREE: "c:1"}
INCARNATIONS = {ONE: 11, TWO: 22, THREE: 33}
FIRST_MAP = ClusterMap(
    "the cluster",
    1,
    tuple(
        NodeInfo(replica, NodeId(f"n{replica}"), address, INCARNATIONS[replica])
        for replica, address in ADDRESSES.items()
    ),
    (PartitionInfo(PartitionId(0), (ONE, TWO, THREE)),),
    ClusterSettings(1, 3, 4096, 1 << 20),
)


def replaced(cluster_map: ClusterMap, node: str, incarnation: int) -> ClusterMap:
    """Returns the map after a node has rejoined with a new incarnation."""
    info = cluster_map.node(NodeId(node))
    assert info is not None
    state = apply(cluster_map, ReplaceReplica(info.node_id, info.replica, incarnation)).state
    assert state is not None
    return state


SECOND_MAP = replaced(FIRST_MAP, "n2", 44)
THIRD_MAP = replaced(SECOND_MAP, "n3", 55)


class HandshakeHarness:
    """The `PeerHandshakes` of replica 1, with fake dependencies."""

    def __init__(
        self,
        cluster_id: str = "",
        nodes: dict[str, str] = NODES,
        cluster_map: ClusterMap | None = None,
    ) -> None:
        self.unknown: list[str] = []
        self.in_contact: set[ReplicaId] = set()
        self.book = AddressBook(ONE, ADDRESSES, nodes)
        self.handshakes = PeerHandshakes(
            me=ONE,
            incarnation=INCARNATIONS[ONE],
            level=LEVEL,
            process=1,
            addresses=self.book,
            initial_nodes=nodes,
            cluster_id=lambda: cluster_id if cluster_map is None else cluster_map.cluster_id,
            has_recent_contact=lambda peer: peer in self.in_contact,
            on_incarnation_mismatch=lambda rejection: self.unknown.append(rejection.message),
            watermarks=PeerWatermarks(
                LogProgress((Run(1, 1),), 0),
                {},
                has_meta_leader=bool,
                on_outdated=self.unknown.append,
                on_left_behind=self.unknown.append,
            ),
        )
        if cluster_map is not None:
            self.follow(cluster_map)

    def follow(self, cluster_map: ClusterMap) -> None:
        self.book.update_map(cluster_map)
        self.handshakes.update_map(cluster_map)

    def handshake_for(self, to: ReplicaId = TWO) -> PeerHandshake:
        return self.handshakes.handshake_for(to)

    def rejection_of(
        self, sender: ReplicaId, handshake: PeerHandshake, to: ReplicaId = ONE
    ) -> str | None:
        """Returns None if the handshake is accepted, else the reason (in capitals if permanent)."""
        rejection = self.handshakes.check_peer(sender, to, handshake)
        if rejection is None:
            self.handshakes.record_accepted(sender, handshake)
            return None
        return rejection.message.upper() if rejection.is_permanent else rejection.message


def handshake_of(
    replica: ReplicaId, incarnation: int, cluster: str = "the cluster"
) -> PeerHandshake:
    """Returns the handshake that `replica` sends."""
    return PeerHandshake(
        cluster, incarnation, INCARNATIONS[ONE], f"{'abcbc'[replica - 1]}:1", LEVEL
    )


FIRST_START = HandshakeHarness().handshake_for().cluster
ELSEWHERE = HandshakeHarness(nodes={**NODES, "n3": "d:1"}).handshake_for().cluster


@pytest.mark.parametrize(
    ("known", "said", "fits"),
    [
        ("", FIRST_START, True),
        ("", ELSEWHERE, False),
        ("", "the cluster", True),  # the cluster has formed, but this node does not know yet
        ("the cluster", "the cluster", True),
        ("the cluster", FIRST_START, True),  # the sender does not know yet
        ("the cluster", ELSEWHERE, False),
        ("the cluster", "another", False),
    ],
)
def test_only_nodes_of_the_same_cluster_are_peers(known: str, said: str, fits: bool) -> None:
    assert (HandshakeHarness(known).rejection_of(TWO, handshake_of(TWO, 22, said)) is None) is fits


@pytest.mark.parametrize(("sender", "to"), [(TWO, THREE), (FOUR, ONE), (ONE, ONE)])
def test_a_peer_that_numbers_the_nodes_differently_is_refused(
    sender: ReplicaId, to: ReplicaId
) -> None:
    *started, late = FIRST_MAP.nodes
    waiting = replace(FIRST_MAP, nodes=(*started, replace(late, incarnation=0)))
    for harness in (HandshakeHarness(), HandshakeHarness(cluster_map=waiting)):
        said = harness.rejection_of(sender, handshake_of(sender, 22, FIRST_START), to)
        assert said is not None
        assert "different --initial-nodes" in said


def test_a_replaced_replica_is_rejected_permanently_whichever_replica_it_addresses() -> None:
    """A node that has lost its data knows only the initial replica ids of the others, and any of
    them may have been replaced since."""
    said = HandshakeHarness(cluster_map=SECOND_MAP).rejection_of(
        TWO, handshake_of(TWO, 99, FIRST_START), to=THREE
    )
    assert said == "CLUSTER THE CLUSTER HAS REPLACED REPLICA 2 BY ANOTHER"


def test_the_order_of_the_initial_nodes_does_not_matter() -> None:
    turned = dict(reversed(NODES.items()))
    assert HandshakeHarness(nodes=turned).handshake_for().cluster == FIRST_START


def test_a_handshake_has_the_senders_address_and_the_incarnations_of_both_nodes() -> None:
    harness = HandshakeHarness(cluster_map=FIRST_MAP)
    harness.book.record_announced(ONE, "a:1")
    assert replace(harness.handshake_for(TWO), progress=None) == PeerHandshake(
        "the cluster", 11, 22, "a:1", LEVEL, process=1
    )
    assert HandshakeHarness("the cluster").handshake_for(TWO) == PeerHandshake(
        "the cluster", 11, 0, "a:1", LEVEL, 1
    )
    assert HandshakeHarness(cluster_map=SECOND_MAP).handshake_for(FOUR).receiver_incarnation == 44


@pytest.mark.parametrize(
    ("cluster_map", "sender", "incarnation", "refusal"),
    [
        (FIRST_MAP, TWO, 22, None),
        (FIRST_MAP, TWO, 99, "THE CLUSTER KNOWS REPLICA 2 BY ANOTHER INCARNATION"),
        (
            replace(
                FIRST_MAP, nodes=(replace(FIRST_MAP.nodes[0], incarnation=0), *FIRST_MAP.nodes[1:])
            ),
            THREE,
            33,
            None,
        ),
        (SECOND_MAP, TWO, 22, "HAS REPLACED REPLICA 2"),
        (SECOND_MAP, FOUR, 44, None),
        (SECOND_MAP, FOUR, 22, "KNOWS REPLICA 4 BY ANOTHER INCARNATION"),
        (FIRST_MAP, FOUR, 44, None),  # from a newer map than this node has
        (None, TWO, 99, None),  # no map yet: a known gap in the check
        (None, FIVE, 55, None),
    ],
)
def test_a_peer_must_have_the_incarnation_that_the_map_records(
    cluster_map: ClusterMap | None, sender: ReplicaId, incarnation: int, refusal: str | None
) -> None:
    said = HandshakeHarness(cluster_map=cluster_map).rejection_of(
        sender, handshake_of(sender, incarnation)
    )
    assert said is None if refusal is None else refusal in str(said)


def test_an_unrecorded_incarnation_is_accepted_and_remembered() -> None:
    unrecorded = replace(
        FIRST_MAP, nodes=tuple(replace(node, incarnation=0) for node in FIRST_MAP.nodes)
    )
    harness = HandshakeHarness(cluster_map=unrecorded)
    assert harness.rejection_of(TWO, handshake_of(TWO, 99)) is None
    assert {who: said.incarnation for who, said in harness.handshakes.by_replica.items()} == {
        ONE: 11,
        TWO: 99,
    }
    before = harness.handshakes.version
    harness.follow(FIRST_MAP)
    assert harness.handshakes.version > before, "accepted streams are checked again"
    assert "BY ANOTHER INCARNATION" in str(harness.rejection_of(TWO, handshake_of(TWO, 99)))


def test_a_node_known_by_another_incarnation_rejects_the_peer_and_reports_it() -> None:
    harness = HandshakeHarness(cluster_map=FIRST_MAP)
    assert harness.rejection_of(TWO, replace(handshake_of(TWO, 22), receiver_incarnation=0)) is None
    assert harness.unknown == []
    said = harness.rejection_of(TWO, replace(handshake_of(TWO, 22), receiver_incarnation=12))
    assert said == "cluster the cluster knows replica 1 by another incarnation"
    assert harness.unknown == [said]


@pytest.mark.parametrize(
    ("cluster_map", "wrong"),
    [
        (FIRST_MAP, None),
        (replaced(FIRST_MAP, "n1", 66), "has replaced replica 1"),
        (
            replace(
                FIRST_MAP, nodes=(replace(FIRST_MAP.nodes[0], incarnation=12), *FIRST_MAP.nodes[1:])
            ),
            "knows replica 1 by another incarnation",
        ),
    ],
)
def test_a_node_checks_its_own_incarnation_against_the_map(
    cluster_map: ClusterMap, wrong: str | None
) -> None:
    said = HandshakeHarness(cluster_map=cluster_map).handshakes.check_own_incarnation()
    assert said is None if wrong is None else wrong in said.message


def test_a_second_process_with_the_same_data_is_rejected_while_the_first_is_alive() -> None:
    harness = HandshakeHarness(cluster_map=FIRST_MAP)
    first, second = (replace(handshake_of(TWO, 22), process=number) for number in (7, 8))
    assert harness.rejection_of(TWO, first) is None
    harness.in_contact.add(TWO)
    assert "replica 2 is running in another process" in str(harness.rejection_of(TWO, second))
    assert harness.rejection_of(TWO, first) is None
    harness.in_contact.clear()
    before = harness.handshakes.version
    assert harness.rejection_of(TWO, second) is None
    assert harness.handshakes.version > before, "the first one's stream is checked again"
    harness.in_contact.add(TWO)
    assert "wait until that one has stopped" in str(harness.rejection_of(TWO, first))


def test_a_release_that_does_not_know_the_clusters_level_is_refused() -> None:
    harness = HandshakeHarness(cluster_map=replace(FIRST_MAP, level=LEVEL + 1))
    assert harness.rejection_of(TWO, replace(handshake_of(TWO, 22), level=LEVEL + 1)) is None
    assert harness.rejection_of(TWO, replace(handshake_of(TWO, 22), release="0.3.1")) == (
        f"node n2 runs release 0.3.1 that supports only feature level {LEVEL}, and needs"
        f" {LEVEL + 1}: upgrade it to {RELEASE}"
    )


@pytest.mark.parametrize(
    ("level", "advice"),
    [
        (None, f"first upgrade all to {BASE_RELEASE}"),
        (0, f"first upgrade all to {BASE_RELEASE}"),
        (BASE_LEVEL - 1, f"first upgrade all to {BASE_RELEASE}"),
        (BASE_LEVEL, f"upgrade it to {RELEASE}"),
    ],
)
def test_a_peer_below_the_base_level_is_refused_and_told_what_to_do(level, advice) -> None:
    harness = HandshakeHarness(
        "the cluster", cluster_map=None if level is None else replace(FIRST_MAP, level=level)
    )
    said = harness.rejection_of(TWO, replace(handshake_of(TWO, 22), level=BASE_LEVEL - 1))
    assert said.endswith(advice)
    assert harness.handshakes.release_warnings == [said]
    assert harness.rejection_of(TWO, handshake_of(TWO, 22)) is None
    assert harness.handshakes.release_warnings == []


def test_the_warning_of_an_old_peer_ends_when_that_peer_stops_calling() -> None:
    harness = HandshakeHarness(cluster_map=FIRST_MAP)
    harness.rejection_of(TWO, replace(handshake_of(TWO, 22), level=0))
    for _ in range(_TOO_OLD_TICKS):
        assert harness.handshakes.release_warnings
        harness.handshakes.tick()
    assert harness.handshakes.release_warnings == []


def test_a_node_that_missed_a_recovery_does_not_end_a_node_of_the_recovered_cluster() -> None:
    handshakes = HandshakeHarness(cluster_map=SECOND_MAP).handshakes
    removed = PeerHandshake("the cluster", INCARNATIONS[TWO], 0, "b:1", LEVEL)
    rejections = [
        handshakes.check_peer(TWO, ONE, replace(removed, recovery_index=index)) for index in (0, 9)
    ]
    assert [each and each.is_permanent for each in rejections] == [True, False]
