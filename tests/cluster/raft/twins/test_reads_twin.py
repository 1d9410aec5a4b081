"""ReadIndexQueue against a list: which reads wait for which check, and when they are served."""

from dataclasses import dataclass

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from kvstore.cluster.ids import Index
from kvstore.cluster.raft.reads import ReadIndexQueue, TooManyReads
from kvstore.cluster.raft.ready import ReadState
from tests.cluster.raft.twins import STATEFUL_RUNS

COUNT_MAX = 6


@dataclass
class Read:
    """One read; without a check it waits for the next."""

    context: int
    check: int = 0
    index: int = 0


class ReadsTwin(RuleBasedStateMachine):
    """The reads of one leader in one term, whose followers confirm checks in any order."""

    def __init__(self) -> None:
        super().__init__()
        self.reads = ReadIndexQueue(COUNT_MAX)
        self.twin: list[Read] = []
        self.confirmed: list[ReadState] = []
        self.latest_check = 0
        self.commit = 0

    @rule(context=st.integers(0, 3))
    def add(self, context: int) -> None:
        """Adds a read. Contexts may repeat: they do not identify reads."""
        if len(self.twin) >= COUNT_MAX:
            with pytest.raises(TooManyReads):
                self.reads.add(context)
        else:
            self.reads.add(context)
            self.twin.append(Read(context))

    @rule(context=st.integers(0, 3))
    def serve(self, context: int) -> None:
        """Adds a lease read. The number of those that wait to be handed out is bounded too."""
        if len(self.confirmed) >= COUNT_MAX:
            with pytest.raises(TooManyReads):
                self.reads.add_confirmed(context, Index(self.commit))
        else:
            self.reads.add_confirmed(context, Index(self.commit))
            self.confirmed.append(ReadState(context, Index(self.commit)))

    @rule()
    def next_check(self) -> None:
        """Starts a check without reads. Its responses confirm the earlier checks."""
        self.latest_check += 1
        assert self.reads.next_check() == self.latest_check

    @precondition(lambda self: any(not read.check for read in self.twin))
    @rule()
    def begin_check(self) -> None:
        self.reads.begin_check(Index(self.commit))
        self.latest_check += 1
        for read in self.twin:
            if not read.check:
                read.check, read.index = self.latest_check, self.commit

    @rule(count=st.integers(1, 3))
    def commit_more(self, count: int) -> None:
        self.commit += count

    @rule(back=st.integers(0, 3))
    def confirm(self, back: int) -> None:
        """A majority has confirmed a check that was begun, the last or an older one."""
        confirmed = max(self.latest_check - back, 0)
        served = [read for read in self.twin if 0 < read.check <= confirmed]
        self.twin = [read for read in self.twin if read not in served]
        self.confirmed += [ReadState(read.context, Index(read.index)) for read in served]
        self.reads.confirm(confirmed)

    @rule()
    def take(self) -> None:
        """What was confirmed is handed out once."""
        assert list(self.reads.take()) == self.confirmed
        self.confirmed = []

    @invariant()
    def matches_the_model(self) -> None:
        unconfirmed = [read for read in self.twin if read.check]
        assert len(self.reads) == len(self.twin) <= COUNT_MAX
        assert self.reads.latest_check == self.latest_check
        assert self.reads.open_check == (self.latest_check if unconfirmed else 0)


ReadsTwin.TestCase.settings = STATEFUL_RUNS
TestReadsTwin = ReadsTwin.TestCase
