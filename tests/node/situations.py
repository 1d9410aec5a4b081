"""A fake node n1, and what may run at the addresses that it knows.

n1 to n3 are the voters. n4 is an initial node that may never have taken part, and n5 was removed.
"""

from contextlib import nullcontext
from dataclasses import dataclass, replace
from random import Random
from types import SimpleNamespace

from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.lineage import RecoveryRecord
from kvstore.codec.limits import Limits
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import CallFailed, Code
from kvstore.net.wire.map import map_to_wire
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.server.node.joining.discovery import SEARCHING
from kvstore.server.node.lookout.job import Lookout
from kvstore.server.node.lookout.questions import Questions
from kvstore.server.node.outdated.guard import OutdatedGuard
from tests.support.small_maps import a_map
from tests.support.turns import settled

TICKS_PER_S = 2
UPTIME_S = 50.0
ADDRESSES = {f"n{number}": f"n{number}:1" for number in range(1, 6)}
REFUSALS = {"silent": "refused", "searching": SEARCHING, "new": "the cluster is still starting"}


@dataclass(frozen=True)
class Situation:
    """The state of n1, and what runs at each address: a key of `REFUSALS` or of `maps`."""

    own: str = "plain"
    """The node's map: "none", "plain" or "recovered"."""
    waits_for_n4: bool = False
    has_log: bool = True
    has_writes: bool = False
    has_leader: bool = True
    cut_off: bool = False
    flag: str = ""
    """The one of "join", "rejoin" and "auto_join" that is set."""
    names_peers: bool = True
    data: str = "current"
    """Or "outdated", or "left-behind"."""
    was_called: bool = False
    n1: str = "silent"
    """What responds at the address that the cluster has for n1. May be "this-process"."""
    n2: str = "same"
    n3: str = "same"
    n4: str = "silent"
    n5: str = "silent"


def own_map(situation):
    recovery = RecoveryRecord(1000, 1) if situation.own == "recovered" else None
    return a_map((1, 2, 3, 4), unstarted=(4,) * situation.waits_for_n4, recovery=recovery)


def maps(own):
    """Returns the maps that other nodes may have, by name."""
    recovery = own.recoveries[0] if own.recoveries else None
    moved = replace(own.nodes[0], address="elsewhere:1")
    return {
        **dict.fromkeys(("same", "same-unused", "leaderless", "this-process"), own),
        "older": a_map((1, 2, 3, 4, 5), epoch=4, recovery=recovery),
        "unrecovered": a_map((1, 2, 3, 4, 5), epoch=8),
        "without-n1": a_map((2, 3, 4), epoch=6, recovery=recovery),
        "n1-moved": replace(own, epoch=6, nodes=(moved, *own.nodes[1:])),
        "split": a_map((5,), recovery=RecoveryRecord(1000, 2)),
        "rival": a_map((5,)),
        **dict.fromkeys(("other", "other-unused", "other-invalid"), a_map((1, 2, 3, 4), "other")),
        "other-misnamed": a_map((1, 2, 3, 4), "other"),
        "other-waiting": a_map((1, 2, 3, 4), "other", unstarted=(1,)),
        "other-waiting-for-three": a_map((1, 2, 3), "other", unstarted=(1,)),
        "other-without-n1": a_map((2, 3, 4), "other"),
        "other-elsewhere": a_map((1, 2, 3, 4), "other", host="n{}:2"),
        "third": a_map((1, 2, 3, 4), "third"),
    }


class FakeNode:
    """The parts of n1 that look at other clusters, with fakes for all the others."""

    def __init__(self, situation):
        self.ending = ""
        self.rebuilds_from = []
        self.called = {}
        self._revision = SimpleNamespace(revision=0)
        self.meta = SimpleNamespace(state=self._revision, core=SimpleNamespace(), is_leader=False)
        self.host = SimpleNamespace(
            ticks=0,
            meta=SimpleNamespace(),
            replicas={META_GROUP: self.meta},
            admission=SimpleNamespace(reaches_majority=lambda _: not self.situation.cut_off),
            contacts=SimpleNamespace(is_alive=lambda _: not self.situation.cut_off),
            guard=nullcontext(),
            fail=lambda problem: self._end(f"{type(problem).__name__}: {problem}"),
        )
        self.peers = SimpleNamespace(
            me=1,
            own_address="n1:1",
            candidate_addresses=lambda: ["n2:1", "n3:1", "n4:1"],
            learn_addresses=lambda _: None,
            learn_voters=lambda _: None,
            record_forwarded_call=lambda _: None,
            disconnect=lambda _: None,
            handshake_for=None,
            watermarks=SimpleNamespace(refused={}),
        )
        self.enter(situation)
        self._build()
        if situation.data == "outdated":
            self.guard.on_outdated("the evidence")
        elif situation.data == "left-behind":
            self.guard.on_left_behind("the evidence")

    def enter(self, situation):
        """Changes the node's state, and what the other nodes respond."""
        self.situation = situation
        self._maps = maps(own_map(situation))
        self.host.meta.map = None if situation.own == "none" else self._maps["same"]
        self.meta.leader = 2 if situation.has_leader else None
        self.meta.core.last_index = int(situation.has_log)
        self._revision.revision = int(situation.has_writes)
        self.peers.refused_callers = {2: "n2:1"} if situation.was_called else {}

    def _build(self):
        named = ("n1", "n2", "n3", "n4") if self.situation.names_peers else ("n1",)
        settings = SimpleNamespace(
            node_id="n1",
            advertised_address="n1:1",
            data_dir="/data",
            tick_ms=1000 // TICKS_PER_S,
            initial_nodes={name: ADDRESSES[name] for name in named},
            other_addresses=tuple(ADDRESSES[name] for name in named[1:]),
            **{flag: flag == self.situation.flag for flag in ("join", "rejoin", "auto_join")},
        )
        links = SimpleNamespace(set_peers=self._set_called, send=lambda *_: None)
        dependencies = SimpleNamespace(
            files=MemoryFileSystem(),
            open_peer_links=lambda *_: links,
            random=Random(0),
        )
        dependencies.files.make_folder("/data/log")
        directory = SimpleNamespace(
            log_folder="/data/log",
            level=3,
            record_cluster=lambda _level, peers: self.rebuilds_from.extend(peers),
        )
        known = dict(enumerate(ADDRESSES.values(), 1))
        host, peers = self.host, self.peers
        self.guard = OutdatedGuard(host, peers, directory, settings, dependencies.files)
        questions = Questions(
            host, peers, self.guard, settings, known, self._open_channel, lambda: UPTIME_S
        )
        self.lookout = Lookout(questions, dependencies, self._on_removed)

    @property
    def refusal(self):
        return self.lookout.refusal or self.guard.refusal

    @property
    def warnings(self):
        return [*self.guard.warnings(), *self.lookout.findings.warnings]

    @property
    def is_founded_by_mistake(self):
        return self.lookout.findings.is_founded_by_mistake

    async def run(self, ticks):
        """Runs for `ticks`, or until the node ends."""
        for _ in range(ticks):
            if not self.ending:
                self.host.ticks += 1
                self.lookout.tick()
                for _ in range(3):  # a look has several stages
                    await settled()

    def _end(self, ending):
        self.ending = self.ending or ending

    def _on_removed(self, rejection):
        self._end(f"removed: {rejection}")

    def _set_called(self, peers):
        self.called = peers

    def _open_channel(self, address):
        async def call(_method, request, _timeout_s):
            return self._respond("n1" if address == "elsewhere:1" else address[:2], request)

        async def close():
            pass

        return SimpleNamespace(call=call, close=close)

    def _respond(self, name, request):
        kind, asks_status = getattr(self.situation, name), isinstance(request, pb.StatusRequest)
        if kind == "new" and asks_status:
            return pb.StatusResponse(node_id=name)
        if kind in REFUSALS:
            raise CallFailed(Code.UNAVAILABLE, REFUSALS[kind])
        if asks_status:
            return self._status(name, kind)
        message = map_to_wire(self._maps[kind], Limits(100), {})
        if kind.endswith("invalid"):
            message.epoch = 0
        return pb.GetMapResponse(map=message, is_unused=kind.endswith("unused"))

    def _status(self, name, kind):
        role = "follower" if kind == "leaderless" else "leader"
        groups = [pb.ReplicaStatus(group_id=n, role=role, voter_ids=(1, 2, 3)) for n in (0, 1)]
        return pb.StatusResponse(
            cluster_id=self._maps[kind].cluster_id,
            node_id="n9" if kind.endswith("misnamed") else name,
            replica_id=int(name[1]),
            replicas=groups,
            uptime_s=UPTIME_S,
            warnings=[self.guard.refusal] if kind == "this-process" else [],
        )
