"""A world whose only partition keeps its history, and calls for events that remember the answer."""

from __future__ import annotations

from typing import Any

from kvstore.cluster.ids import ReplicaId, group_of
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.watch.events import decode_events
from kvstore.codec.watch.history import RetentionCommand, encode_retention
from kvstore.replica.requests import Status
from kvstore.replica.watch.events_call import EventsCall, EventsResult
from kvstore.replica.watch.key_ranges import WatchedRanges
from tests.replica.world import LONG_TICKS, World

KEY = b"key"
PUT = OperationKind.PUT
Ranges = tuple[tuple[bytes, bytes | None], ...]


class Watched(World):
    """A world of one partition, which keeps its history."""

    def __init__(self, size: int = 3, **settings: Any) -> None:
        super().__init__(size=size, partitions=1, **settings)
        self.group = group_of(self.partition_of(KEY))
        self.until(self.serves)
        self.order(RetentionCommand(is_enabled=True))
        self.until(lambda: all(map(self.keeps_history, self.members)))

    def keeps_history(self, me: ReplicaId) -> bool:
        state = self.members[me].host.replicas[self.group].state
        return state is not None and state.history.since is not None

    def order(self, order: RetentionCommand) -> None:
        """Does as the leader when it decides on the history."""
        self.do(bytes((OperationKind.HISTORY,)), [b""], [encode_retention(order)])

    def do(self, kinds: bytes, keys: list[bytes], values: list[bytes]) -> None:
        """Writes, in one log entry, until that is acknowledged: leaders may move."""
        command = encode_command(kinds, keys, values)
        for _ in range(20):
            answers = self.write(self.group, command, self.leader)
            self.until(lambda answers=answers: answers.answer is not None)  # type: ignore[misc]
            if answers.status is Status.OK:
                return
            self.tick()
        raise AssertionError("no write is taken")

    def put(self, *keys: bytes) -> None:  # type: ignore[override]  # what these tests need
        """Puts so many keys at once."""
        self.do(bytes([PUT] * len(keys)), list(keys), [b"of " + key for key in keys])

    @property
    def leader(self) -> ReplicaId:
        found = self.connect_to_leader(self.group)
        assert found is not None
        return found

    @property
    def follower(self) -> ReplicaId:
        return next(me for me in self.members if me != self.leader)

    def revision(self, me: ReplicaId | None = None) -> int:
        state = self.members[me or self.leader].host.replicas[self.group].state
        assert state is not None
        return state.revision

    def ask(
        self,
        after: int | None = None,
        *ranges: tuple[bytes, bytes | None],
        at: ReplicaId | None = None,
        wait_ticks: int = LONG_TICKS,
        keys_only: bool = False,
    ) -> Call:
        """Asks for what happens from now on, or after a revision."""
        return Call(self, after, ranges, at or self.leader, wait_ticks, keys_only=keys_only)


class Call:
    """One that remembers its answer."""

    def __init__(
        self,
        world: Watched,
        after: int | None,
        ranges: Ranges,
        at: ReplicaId,
        wait_ticks: int,
        *,
        keys_only: bool,
    ) -> None:
        self.answers = 0
        self.feeds = world.members[at].host.feeds
        position = {world.group: world.revision(at) if after is None else after}
        self.call = EventsCall(position, WatchedRanges(ranges), self._done, keys_only=keys_only)
        self.feeds.poll(self.call, wait_ticks)

    def _done(self) -> None:
        self.answers += 1

    @property
    def is_answered(self) -> bool:
        assert self.answers <= 1, "answered twice"
        return self.answers == 1

    @property
    def found(self) -> EventsResult:
        assert self.is_answered
        (found,) = self.call.response
        return found

    @property
    def keys(self) -> list[bytes]:
        """Of all events that it got."""
        return [key for data in self.found.events for key in decode_events(data).keys]
