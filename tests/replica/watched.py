"""A cluster whose only partition keeps its history, and watch calls that record their response."""

from typing import Any

from kvstore.cluster.ids import ReplicaId, group_of
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.watch.events import decode_events
from kvstore.codec.watch.history import RetentionCommand, encode_retention
from kvstore.server.replica.requests import SectionStatus
from kvstore.server.replica.watch.events_call import EventsCall, EventsResult
from kvstore.server.replica.watch.key_ranges import WatchedRanges
from tests.replica.world import LONG_TICKS, World

KEY = b"key"
PUT = OperationKind.PUT
Ranges = tuple[tuple[bytes, bytes | None], ...]


class WatchWorld(World):
    """A world of one partition, which keeps its history."""

    def __init__(self, size: int = 3, **settings: Any) -> None:
        super().__init__(size=size, partitions=1, **settings)
        self.group = group_of(self.partition_of(KEY))
        self.until(self.serves)
        self.set_retention(RetentionCommand(is_enabled=True))
        self.until(lambda: all(map(self.keeps_history, self.members)))

    def keeps_history(self, me: ReplicaId) -> bool:
        state = self.members[me].host.replicas[self.group].state
        return state is not None and state.history.since is not None

    def set_retention(self, order: RetentionCommand) -> None:
        """Writes a retention command, as the leader does when it manages the history."""
        self.do(bytes((OperationKind.HISTORY,)), [b""], [encode_retention(order)])

    def do(self, kinds: bytes, keys: list[bytes], values: list[bytes]) -> None:
        """Writes one log entry, and retries until it is acknowledged, since leadership may move."""
        command = encode_command(kinds, keys, values)
        for _ in range(20):
            reply = self.write(self.group, command, self.leader)
            self.until(lambda reply=reply: reply.response is not None)  # type: ignore[misc]
            if reply.status is SectionStatus.OK:
                return
            self.tick()
        raise AssertionError("no write is taken")

    def put(self, *keys: bytes) -> None:  # type: ignore[override]  # what these tests need
        """Puts all `keys` in one command."""
        self.do(bytes([PUT] * len(keys)), list(keys), [b"of " + key for key in keys])

    @property
    def leader(self) -> ReplicaId:
        found = self.leader_of(self.group)
        assert found is not None
        return found

    @property
    def follower(self) -> ReplicaId:
        return next(me for me in self.members if me != self.leader)

    def revision(self, me: ReplicaId | None = None) -> int:
        state = self.members[me or self.leader].host.replicas[self.group].state
        assert state is not None
        return state.revision

    def poll(
        self,
        after: int | None = None,
        *ranges: tuple[bytes, bytes | None],
        at: ReplicaId | None = None,
        wait_ticks: int = LONG_TICKS,
        keys_only: bool = False,
    ) -> RecordedPoll:
        """Starts a long poll for the events after the revision `after`, by default from now on."""
        return RecordedPoll(self, after, ranges, at or self.leader, wait_ticks, keys_only=keys_only)


class RecordedPoll:
    """A long poll for events that records its response."""

    def __init__(
        self,
        world: WatchWorld,
        after: int | None,
        ranges: Ranges,
        at: ReplicaId,
        wait_ticks: int,
        *,
        keys_only: bool,
    ) -> None:
        self.responses = 0
        self.feeds = world.members[at].host.parts.feeds
        position = {world.group: world.revision(at) if after is None else after}
        self.call = EventsCall(position, WatchedRanges(ranges), self._done, keys_only=keys_only)
        self.feeds.poll(self.call, wait_ticks)

    def _done(self) -> None:
        self.responses += 1

    @property
    def has_response(self) -> bool:
        assert self.responses <= 1, "the call got two responses"
        return self.responses == 1

    @property
    def result(self) -> EventsResult:
        assert self.has_response
        (found,) = self.call.response
        return found

    @property
    def keys(self) -> list[bytes]:
        """The keys of all events in the response."""
        return [key for data in self.result.events for key in decode_events(data).keys]
