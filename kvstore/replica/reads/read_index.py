"""How old the state of a replica may be: found out by asking the leader.

```
 replica   s: its clock ── question ──▶ leader: ReadIndex ── answer: index ──▶ applied ≥ index: (s)
```

After the question has come, the leader confirms that it still leads. So all that was committed
before s is at or below the index. Once the replica has applied that much, s is its *point*: its
state is no older than the time since s. One clock of one node measures that time. So no two clocks
need agree, and no message need be fast.

A replica asks only while reads need it. The same question serves reads that wait for an index:
ReadIndex makes the leader say how far it has committed.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from random import Random
from typing import Final

from kvstore.cluster.ids import GroupId, Index
from kvstore.codec.host_messages import ReadIndexRequest, ReadIndexResponse
from kvstore.replica.context import Shared
from kvstore.replica.replica import Replica
from kvstore.replica.requests import Answer, ReadRequest, Status

RESEND_TICKS: Final = 2
"""After so long without an answer, a question may be lost, and the replica asks again."""
QUESTIONS_MAX: Final = 8
"""Open questions of one replica: it keeps the latest, and the leader the first of each sender."""

Say = Callable[[GroupId, ReadIndexRequest | ReadIndexResponse], None]
Read = Callable[[GroupId, ReadRequest, int], None]
"""Takes a linearizable read where the group is led, and answers it within so many ticks."""


class Points:
    """The questions of one replica, and its point: see the module."""

    def __init__(self) -> None:
        self._asked: dict[int, float] = {}
        self._asked_tick = 0
        self._answered: deque[tuple[float, Index]] = deque()
        self.asked_s: float | None = None
        """The point; None: there is none yet."""
        self.index = Index(0)
        """The state must have applied so much for the point to hold."""

    def is_asking(self, tick: int) -> bool:
        """Whether an answer may be on its way."""
        return bool(self._asked) and tick - self._asked_tick < RESEND_TICKS

    def ask(self, number: int, now_s: float, tick: int) -> None:
        """Notes a question that is sent after `now_s`."""
        self._asked[number] = now_s
        self._asked_tick = tick
        if len(self._asked) > QUESTIONS_MAX:
            del self._asked[next(iter(self._asked))]

    def answered(self, number: int, index: Index | None) -> bool:
        """Takes an answer; False where its question is not known (any more)."""
        asked_s = self._asked.get(number)
        if asked_s is None:
            return False
        # Earlier ones have nothing to add.
        for earlier in [each for each in self._asked if self._asked[each] <= asked_s]:
            del self._asked[earlier]
        if index is not None:
            self._answered.append((asked_s, index))
            if len(self._answered) > QUESTIONS_MAX:
                self._answered.popleft()
        return True

    def advance(self, applied: Index) -> None:
        """So much is applied: the latest question that this answers becomes the point."""
        waiting: deque[tuple[float, Index]] = deque()
        for asked_s, index in self._answered:
            if index > applied:
                waiting.append((asked_s, index))
            elif self.asked_s is None or asked_s > self.asked_s:
                self.asked_s, self.index = asked_s, index
        self._answered = waiting

    @property
    def newest_s(self) -> float:
        """When the latest question that has an answer was asked, applied or not."""
        asked = [asked_s for asked_s, _ in self._answered]
        return max(asked, default=-math.inf if self.asked_s is None else self.asked_s)

    def as_of_s(self, applied: Index) -> float | None:
        """All that was committed by then is in a state that has `applied` so much; else None."""
        return self.asked_s if applied >= self.index else None


class ReadIndexExchange:
    """Asks and answers, for all groups of a node."""

    def __init__(
        self,
        shared: Shared,
        random: Random,
        read: Read,
        answer_ticks: int,
        on_answer: Callable[[GroupId, ReadIndexResponse], None],
    ) -> None:
        """`answer_ticks`: how long the leader tries to find out whether it leads."""
        self._admission = shared.admission
        self._replicas = shared.replicas
        self._random = random
        self._read = read
        self._answer_ticks = answer_ticks
        self._say = shared.outbox.say
        self._on_answer = on_answer
        self._number: int | None = None
        self._open: dict[int, tuple[GroupId, ReadIndexRequest]] = {}
        """Questions that are being answered here, by the slot of the read made for each."""
        self._slot = 0

    def ask(self, replica: Replica, points: Points, now_s: float, tick: int) -> bool:
        """Asks the leader, unless a question is open; False: there is nobody to ask."""
        leader, at = replica.core.leader, replica.leader
        if leader is None or at is None or self._admission.is_silent(at):
            return False
        if not points.is_asking(tick):
            question = ReadIndexRequest(replica.me, leader, self._next_number())
            points.ask(question.number, now_s, tick)
            if leader == replica.me:
                self.receive(replica.group, question)
            else:
                self._say(replica.group, question)
        return True

    def _next_number(self) -> int:
        # An answer to a question before a crash, late on its way, must not be taken for one since.
        # Drawn only where there is demand.
        if self._number is None:
            self._number = self._random.getrandbits(63)
        self._number += 1
        return self._number

    def receive(self, group: GroupId, message: ReadIndexRequest | ReadIndexResponse) -> None:
        """Takes what a replica of `group`, perhaps this one, says."""
        if isinstance(message, ReadIndexResponse):
            self._on_answer(group, message)
            return
        replica = self._replicas.get(group)
        asked = [(at, each.sender) for at, each in self._open.values()]
        if asked.count((group, message.sender)) >= QUESTIONS_MAX:
            return
        if replica is None or message.sender not in replica.members:
            self._answer(group, message, None)
            return
        self._slot += 1
        self._open[self._slot] = group, message
        self._read(group, ReadRequest(self, self._slot, []), self._answer_ticks)

    def settle(self, slot: int, answer: Answer) -> None:
        """See Reply: answers the question by the read that was made for it. The read's index covers
        all that was committed when it came in."""
        group, question = self._open.pop(slot)
        index = Index(answer.index) if answer.status is Status.OK else None
        self._answer(group, question, index)

    def _answer(self, group: GroupId, question: ReadIndexRequest, index: Index | None) -> None:
        answer = ReadIndexResponse(question.to, question.sender, question.number, index)
        if question.sender == question.to:
            self._on_answer(group, answer)
        else:
            self._say(group, answer)
