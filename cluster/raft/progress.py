"""A leader's record of one follower's log, and flow control for the requests in flight to it.

```
            accepted at or above `match`
   PROBE ───────────────────────────────▶ REPLICATE
     ▲ ▲                                    │   ▲
     │ └────── rejected above `match` ──────┘   │ accepted at or above
     │                                          │ the snapshot
     │ failed or       SNAPSHOT ────────────────┘
     └─ timed out ────────┘ ▲
                            └──── from either state: needs compacted entries
```

- PROBE: the leader does not know where the logs diverge. It sends one request at a time, and `next`
  stays fixed until the response arrives. A heartbeat response allows another probe, since the
  request or its response may have been lost. Probes are small, because they may be repeated.
- REPLICATE: `next` runs ahead of `match` (pipelining, dissertation 10.2.1), within a window limited
  in messages and bytes. If nothing is acknowledged between two heartbeat responses, an empty
  request checks for lost messages. After a rejection or a snapshot the window starts small, and
  grows by the bytes that are acknowledged (slow start), so a backlog does not flood a thin link.
- SNAPSHOT: one snapshot is in flight (5.3), and no entries are sent. `next` is the index after the
  snapshot. After a heartbeat response, an empty request checks whether the snapshot has arrived,
  since its acknowledgement may have been lost. Rejections are ignored: they are either stale or
  mean that the snapshot has not arrived yet.
"""

from collections import deque
from enum import IntEnum, unique
from typing import Final

PROBE_BYTES_MAX: Final = 4 << 10
SLOW_START_BYTES: Final = 256 << 10


@unique
class ProgressState(IntEnum):
    """The mode in which a leader sends entries to a follower."""

    PROBE = 0
    REPLICATE = 1
    SNAPSHOT = 2


class Progress:
    """The replication state of one follower, as its leader sees it. `match` never decreases."""

    __slots__ = (
        "_has_recent_ack",
        "_last_sent_at",
        "_window",
        "_window_bytes",
        "_window_bytes_max",
        "bytes_max",
        "check_number",
        "has_append_response",
        "is_request_due",
        "last_contact_at",
        "match",
        "messages_max",
        "next",
        "protected_check",
        "sending_ticks",
        "snapshot_at",
        "snapshot_index",
        "state",
    )

    def __init__(
        self, *, next_index: int, last_contact_at: int, messages_max: int, bytes_max: int
    ) -> None:
        self.state = ProgressState.PROBE
        self.match = 0
        """The highest index known to match and to be persisted on the follower."""
        self.next = next_index
        """The next index to send."""
        self.is_request_due = True
        """Whether a request is due even without entries: the next probe, or a check for lost
        requests."""
        self.last_contact_at = last_contact_at
        """The leader's tick at which the follower was last heard from."""
        self.check_number = 0
        """The highest leadership check that the follower has confirmed."""
        self.protected_check = 0
        """The highest leadership check that the follower confirmed with a lease promise
        (lease.py)."""
        self.snapshot_index = 0
        """The index of the snapshot in flight, or 0 if there is none."""
        self.snapshot_at = 0
        """The leader's tick at which that snapshot was sent."""
        self.sending_ticks = 0
        """The number of ticks in which a request was sent, since heartbeats were last due."""
        self._last_sent_at = -1
        self.has_append_response = False
        """Whether the follower accepted or rejected an AppendRequest since heartbeats were last
        due. No other response proves that these requests reach the follower and keep it from
        campaigning."""
        self.messages_max = messages_max
        self.bytes_max = bytes_max
        self._window: deque[tuple[int, int]] = deque()
        """Requests in flight, as (last index, payload bytes), in ascending order."""
        self._window_bytes = 0
        self._window_bytes_max = bytes_max
        self._has_recent_ack = False
        """Whether any request in flight was acknowledged since the last heartbeat response."""

    @property
    def inflight_messages(self) -> int:
        """The number of non-empty requests in flight."""
        return len(self._window)

    @property
    def inflight_bytes(self) -> int:
        """The payload bytes in flight."""
        return self._window_bytes

    def sendable_bytes(self) -> int:
        """Returns how many payload bytes flow control allows sending to the follower now. 0 or
        less means none."""
        if self.state is not ProgressState.REPLICATE:
            is_probe_due = self.state is ProgressState.PROBE and self.is_request_due
            return min(self.bytes_max, PROBE_BYTES_MAX) if is_probe_due else 0
        if len(self._window) >= self.messages_max:
            return 0
        return self._window_bytes_max - self._window_bytes

    def needs_append(self, last_index: int) -> bool:
        """Returns whether the leader should send this follower an AppendRequest now."""
        return self.is_request_due or (self.next <= last_index and self.sendable_bytes() > 0)

    def fits(self, size: int) -> bool:
        """Returns whether a request of `size` bytes fits in the flow-control window, assuming
        that `sendable_bytes()` is positive."""
        if self.state is ProgressState.PROBE:
            return size <= PROBE_BYTES_MAX
        # A request larger than the whole window is sent when nothing else is in flight. Otherwise
        # it could never be sent.
        return not self._window or size <= self._window_bytes_max - self._window_bytes

    def on_sent(self, count: int, size: int, now: int) -> None:
        """Records that an AppendRequest was sent at tick `now`, with `count` entries from index
        `next` on and `size` bytes of payload."""
        self.is_request_due = False
        if now != self._last_sent_at:
            self._last_sent_at = now
            self.sending_ticks += 1
        if count and self.state is ProgressState.REPLICATE:
            self.next += count
            self._window.append((self.next - 1, size))
            self._window_bytes += size

    def on_snapshot_sent(self, index: int, now: int) -> None:
        """Records that a snapshot at `index`, which is above `match`, was sent at tick `now`."""
        self._reset_state(ProgressState.SNAPSHOT, index + 1)
        self.is_request_due = False
        self.snapshot_index = index
        self.snapshot_at = now

    def on_snapshot_failed(self) -> None:
        """Records that the snapshot in flight will not arrive. Nothing more is sent until the
        follower is heard from, which avoids a tight retry loop."""
        self._reset_state(ProgressState.PROBE, self.match + 1)
        self.is_request_due = False

    def on_accepted(self, index: int) -> bool:
        """Records that the follower has persisted up to `index`. Returns whether `match`
        advanced."""
        self.has_append_response = True
        window = self._window
        while window and window[0][0] <= index:
            size = window.popleft()[1]
            self._window_bytes -= size
            if self._window_bytes_max < self.bytes_max:
                self._window_bytes_max = min(self.bytes_max, self._window_bytes_max + size)
            self._has_recent_ack = True
        if index < self.match:
            return False  # a stale response
        moved = index > self.match
        self.match = index
        if self.state is ProgressState.REPLICATE:
            if self.next <= index:
                self.next = index + 1
        elif index >= self.snapshot_index:
            self._reset_state(ProgressState.REPLICATE, index + 1)
            self.is_request_due = False
        return moved

    def on_rejected(self, index: int, could_match: int) -> bool:
        """Records that the follower rejected an append, and moves `next` back to probe again.

        The follower's log does not match at `index`, nor anywhere above `could_match`. Returns
        False if the rejection is stale and was ignored.
        """
        self.has_append_response = True
        if self.state is ProgressState.REPLICATE:
            if index <= self.match:
                return False
        elif self.state is ProgressState.SNAPSHOT or index != self.next - 1:
            return False
        self._reset_state(ProgressState.PROBE, max(self.match + 1, min(index, could_match + 1)))
        self.is_request_due = True
        return True

    def on_heartbeat_response(self, last_index: int) -> None:
        """After a heartbeat response, schedules an AppendRequest that checks for lost messages.

        Does nothing if the follower has the log up to `last_index`, or is acknowledging the
        requests in flight.
        """
        has_recent_ack, self._has_recent_ack = self._has_recent_ack, False
        if has_recent_ack and self.state is ProgressState.REPLICATE:
            return
        if self.match < last_index:  # always so while probing
            self.is_request_due = True

    def _reset_state(self, state: ProgressState, next_index: int) -> None:
        """Switches to `state` and forgets everything in flight."""
        self.state = state
        self.next = next_index
        self.snapshot_index = 0
        if state is not ProgressState.REPLICATE:
            self._window_bytes_max = min(self.bytes_max, SLOW_START_BYTES)
        self._window.clear()
        self._window_bytes = 0
