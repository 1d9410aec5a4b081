"""The checker that no Raft message relies on state that is not yet on disk."""

import pytest

from kvstore.cluster.ids import Index, Term
from kvstore.cluster.raft.messages import (
    AppendRequest,
    AppendResponse,
    HeartbeatResponse,
    Message,
    VoteRequest,
    VoteResponse,
)
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.disks import DiskLogTracker, PersistedBeforeSent
from kvstore.server.commitlog.commit_log import LogRecord
from kvstore.server.replica.log.log_records import RecordKind, encode_entries
from tests.proof.simulation.checkers.observations import GROUP, ONE, THREE, TWO, FakeNode, entry


class Setup:
    """A replica in term 4 that has two entries on disk, of terms 1 and 4, and voted for 2."""

    def __init__(self) -> None:
        self.node = FakeNode(ONE)
        self.node.log.stored = [entry(1, 1)]
        self.node.core.term = Term(4)
        self.disk = DiskLogTracker()
        self.checker = PersistedBeforeSent(self.disk)
        self.disk.on_start(self.node)
        self.node.log.stored.append(entry(2, 4))
        self.write(1)
        self.node.commit_log.set_hard_state(4, TWO)

    def write(self, place: int) -> None:
        """Writes the entries from that list position on, through the log pipeline."""
        payload = encode_entries(self.node.log.stored[place:])
        self.node.host.parts.pipeline._log.append([LogRecord(GROUP, RecordKind.ENTRIES, payload)])

    def send(self, message: Message) -> None:
        self.checker.on_send(self.node, message.to, [(GROUP, message)])


def ack(index: int, term: int = 4, *, accepted: bool = True) -> Message:
    return AppendResponse(ONE, TWO, Term(term), accepted, Index(index))


def vote(term: int, *, pre_vote: bool = False) -> Message:
    return VoteRequest(ONE, THREE, Term(term), Index(2), Term(4), pre_vote)


@pytest.mark.parametrize(
    "message",
    [
        ack(2),
        ack(1),
        ack(0),
        ack(9, term=3),
        ack(9, accepted=False),
        VoteResponse(ONE, TWO, Term(4), True),
        VoteResponse(ONE, THREE, Term(4), False),
        VoteResponse(ONE, THREE, Term(5), True, True),
        vote(5, pre_vote=True),
        vote(3),
        HeartbeatResponse(ONE, TWO, Term(4)),
        AppendRequest(ONE, TWO, Term(4), Index(2), Term(4), Index(0), (entry(3, 4),)),
    ],
)
def test_a_message_backed_by_persisted_state_passes(message: Message) -> None:
    Setup().send(message)


@pytest.mark.parametrize(
    ("message", "sentence"),
    [
        (ack(3), "on its disk is nothing there"),
        (ack(2, term=5), "on its disk is term 4"),
        (ack(2, term=5, accepted=False), "on its disk is term 4"),
        (VoteResponse(ONE, THREE, Term(4), True), "on its disk is a vote for 2"),
        (VoteResponse(ONE, THREE, Term(5), True), "on its disk is term 4"),
        (VoteResponse(ONE, THREE, Term(5), False), "on its disk is term 4"),
        (vote(4), "on its disk is a vote for 2"),
        (vote(5), "on its disk is term 4"),
        (HeartbeatResponse(ONE, TWO, Term(5)), "on its disk is term 4"),
    ],
)
def test_a_message_that_relies_on_unpersisted_state_is_found(
    message: Message, sentence: str
) -> None:
    setup = Setup()
    setup.node.log.stored.append(entry(3, 4))
    with pytest.raises(Violation, match=sentence):
        setup.send(message)


def test_acknowledging_an_entry_before_it_overwrites_the_old_one_on_disk_is_found() -> None:
    setup = Setup()
    setup.node.log.stored[1] = entry(2, 5)
    setup.node.core.term = Term(5)
    setup.node.commit_log.set_hard_state(5, TWO)
    with pytest.raises(Violation, match="on its disk is an entry of term 4 there"):
        setup.send(ack(2, term=5))
    setup.write(1)
    setup.send(ack(2, term=5))


def test_an_acknowledgement_from_an_earlier_term_may_be_sent_late() -> None:
    setup = Setup()
    setup.node.log.stored[1:] = []
    setup.node.core.term = Term(5)
    setup.send(ack(2))
