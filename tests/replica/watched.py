"""A cluster whose only partition keeps its history, and watch calls that record their response."""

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
        """Writes a retention command, as the leader does when it manages the history."""
        self.do(bytes((OperationKind.HISTORY,)), [b""], [encode_retention(order)])

    def do(self, kinds: bytes, keys: list[bytes], values: list[bytes]) -> None:
        """Writes one log entry, and retries until it is acknowledged, since leadership may move."""
        command = encode_command(kinds, keys, values)
        for _ in range(20):
            answers = self.write(self.group, command, self.leader)
            self.until(lambda answers=answers: answers.answer is not None)  # type: ignore[misc]
            if answers.status is Status.OK:
                return
            self.tick()
        raise AssertionError("no write is taken")

    def put(self, *keys: bytes) -> None:  # type: ignore[override]  # what these tests need
        """Puts all `keys` in one command."""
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
        """Starts a long poll for the events after the revision `after`, by default from now on."""
        return Call(self, after, ranges, at or self.leader, wait_ticks, keys_only=keys_only)


class Call:
    """A long poll for events that records its response."""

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
        assert self.answers <= 1, "the call got two responses"
        return self.answers == 1

    @property
    def found(self) -> EventsResult:
        assert self.is_answered
        (found,) = self.call.response
        return found

    @property
    def keys(self) -> list[bytes]:
        """The keys of all events in the response."""
        return [key for data in self.found.events for key in decode_events(data).keys]
