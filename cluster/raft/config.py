"""The settings of a group's Raft core."""

from dataclasses import dataclass, fields

from kvstore.cluster.raft.lease import LeaseConfig

_KIB = 1 << 10
_MIB = 1 << 20


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """Raft settings, with times in ticks and sizes in payload bytes. Raises ValueError if
    invalid."""

    heartbeat_ticks: int = 2
    """The interval between a leader's heartbeats."""
    election_ticks_min: int = 12
    """The minimum election timeout. Also how long a follower rejects candidates after hearing from
    its leader, how long a leader continues without a quorum, and how long a leadership transfer may
    take."""
    election_ticks_max: int = 24
    """The maximum election timeout. Each timeout is chosen randomly between minimum and maximum."""
    inflight_messages_max: int = 128
    """The limit on unacknowledged non-empty AppendRequests per follower."""
    inflight_bytes_max: int = 16 * _MIB
    """The limit on unacknowledged payload per follower. A larger entry is sent alone."""
    append_bytes_max: int = _MIB
    """The limit on the payload of one AppendRequest. A larger entry is sent alone."""
    uncommitted_bytes_max: int = 64 * _MIB
    """The limit on this term's uncommitted payload. Proposals beyond it raise
    TooManyUncommitted."""
    committed_bytes_max: int = 256 * _KIB
    """The limit on the payload of `Ready.committed`. A larger entry is returned alone. The host
    applies the entries of all its groups together, so a small limit keeps replay after a restart
    from holding much of the log in memory or starving the host's other work."""
    reads_waiting_max: int = 16 * _KIB
    """The limit on reads awaiting confirmation. Reads beyond it raise TooManyReads."""
    snapshot_ticks_max: int = 1200
    """How long a leader waits for a snapshot to be acknowledged before it sends another, unless the
    host reports a failure earlier."""
    promotion_lag_max: int = 1024
    """How many entries a learner may lag when promoted. A larger lag raises LearnerNotReady."""
    lease: LeaseConfig | None = None
    """Enables lease reads (lease.py). If None, all reads use ReadIndex."""

    def __post_init__(self) -> None:
        for field in fields(self):
            value = getattr(self, field.name)
            if field.name != "lease" and value < 1:
                raise ValueError(f"{field.name} is {value}; it has to be 1 or more")
        if not 2 * self.heartbeat_ticks < self.election_ticks_min < self.election_ticks_max:
            raise ValueError(
                "two heartbeats have to fit in the shortest election timeout, and that has to be "
                f"less than the longest: heartbeat {self.heartbeat_ticks}, election "
                f"{self.election_ticks_min} to {self.election_ticks_max} ticks"
            )
        if self.inflight_bytes_max < self.append_bytes_max:
            raise ValueError(
                f"inflight_bytes_max ({self.inflight_bytes_max}) has to hold one AppendRequest "
                f"(append_bytes_max is {self.append_bytes_max})"
            )

    @property
    def round_trip_ticks_max(self) -> int:
        """The longest round trip to its followers that a leader waits for."""
        return 2 * self.election_ticks_max
