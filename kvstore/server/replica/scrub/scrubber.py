"""Scrubs: the replicas of a group compare hashes of their states at the same applied index.

```
 leader        mark ──▶ log                        hashes ──▶ verdict (cluster/scrub.py)
                                                   ▲               │
 each replica  mark applied ──▶ engine view ──▶ hash, throttled    └──▶ if diverged: quarantine
```

A *mark* is a log entry. The host stops applying at a mark, and opens an engine snapshot (view) of
the state at exactly that index. Only a new mark from the current term is hashed: marks that are
replayed after a restart, or that a lagging follower finds from earlier terms, are ignored.

If the verdict names a replica as diverged, its node durably quarantines the state and stops at
once. The state is then never read again, and the replica neither sends messages nor votes.

Only a strict majority can declare a replica damaged. If only two replicas take part and they
differ, the nodes log and count the mismatch, and both keep running. An outvoted replica stops
reading, voting and sending snapshots at once, records that durably, and deletes its data half a
second later. Then it is rebuilt from the others.
"""

import contextlib
from dataclasses import dataclass
from typing import Final

import structlog

from kvstore.cluster.ids import META_GROUP, GroupId, Index, Term, partition_of
from kvstore.cluster.raft.messages import Entry
from kvstore.cluster.scrub import Outcome
from kvstore.codec.peer.host_messages import ScrubHash, ScrubReply
from kvstore.codec.peer.scrub import is_at_full_speed, is_mark
from kvstore.errors import CorruptionError, KVStoreError, Quarantined
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.disk.allowance import TickAllowance
from kvstore.server.replica.part import HostPart
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.scrub.comparisons import ScrubComparisons, ScrubResult
from kvstore.server.replica.scrub.state_hasher import HashJob, ScrubThrottle, StateHasher
from kvstore.server.storage.state.position import load_generation, quarantine

HASH_JOBS_MAX: Final = 16
"""The limit on open views: each keeps the engine from deleting files."""
RESEND_TICKS: Final = 10
VERDICT_POLL_TICKS: Final = 100
"""Ticks between requests for a verdict that is late."""
SILENCE_TICKS_MAX: Final = 1000
"""A hash is dropped if the leader does not reply for this many ticks."""
_USUAL_GROWTH_BYTES: Final = 128 << 20
"""Segments of the commit log take this much disk space at times, with or without a scrub."""

_log = structlog.get_logger("kvstore.scrub")


@dataclass(frozen=True, slots=True)
class ScrubPolicy:
    """How often and how fast a node scrubs, derived from NodeSettings. Times are in ticks."""

    interval_ticks: int = 432_000
    bytes_per_tick: int = 52_428
    """The read rate of periodic scrubs; 0 turns them off."""
    full_bytes_per_tick: int = 419_430
    """The read rate of requested scrubs."""
    speedup_ticks: int = 36_000
    """The read rate of a scrub doubles after this many ticks, repeatedly, up to the full rate.
    After this long, even a requested scrub is abandoned if disk space is short."""


@dataclass(slots=True)
class ScrubRecord:
    """The last finished scrub of one group that this node knows of."""

    term: Term
    index: Index
    outcome: Outcome
    tick: int


class Scrubber(HostPart):
    """Hashes this node's replicas at the log entries that start scrubs (replica comparisons).

    Reports the hashes to the leader, and acts on its verdicts.
    """

    def __init__(self, shared: HostContext, policy: ScrubPolicy) -> None:
        self._policy = policy
        self._engine = shared.stores.engine
        self._replicas = shared.replicas
        self._post = shared.outbox.post
        self._shared = shared
        self._throttle = ScrubThrottle(
            policy.bytes_per_tick, policy.full_bytes_per_tick, policy.speedup_ticks
        )
        self._allowance = TickAllowance(self._engine)
        self._jobs: dict[GroupId, HashJob] = {}
        self._last_at_start: dict[GroupId, tuple[Term, Index]] = {}
        """The term and index of each log's last entry at startup. A later leader may reuse the
        index.
        """
        self._ticks = 0
        interval_ticks = policy.interval_ticks if policy.bytes_per_tick else None
        self.comparisons: Final = ScrubComparisons(shared, interval_ticks, self._on_verdict)
        self.records: Final[dict[GroupId, ScrubRecord]] = {}
        self.lock_records: Final[dict[GroupId, int]] = {}
        """How many records of fencing tokens each replica had when it was last hashed."""
        self.finished = 0
        """The number of finished scrubs. It stands still while any group is `_unchecked`, or else
        the scrubs of small groups would hide that a large one is never hashed."""
        self._finished_tick: int | None = None
        self._unchecked: set[GroupId] = set()
        """The groups whose latest scrub lacks the hash of this node's replica."""
        self.mismatches = 0
        """The number of finished scrubs that found a mismatch."""

    @property
    def hashing(self) -> int:
        """The number of replica states that are being hashed."""
        return sum([job.hash is None for job in self._jobs.values()])

    @property
    def agreed(self) -> int:
        """The number of groups in whose last scrub all members agreed."""
        return sum(record.outcome is Outcome.AGREED for record in self.records.values())

    @property
    def ticks_since_last(self) -> int | None:
        """Ticks since the last scrub that `finished` counts; None if there is none."""
        return None if self._finished_tick is None else self._ticks - self._finished_tick

    def age_ticks(self, record: ScrubRecord) -> int:
        """Returns the ticks since the scrub of `record` ended."""
        return self._ticks - record.tick

    def add_replica(self, replica: Replica) -> None:
        """Registers `replica`. Entries already in its log will not start a scrub."""
        last = replica.log.last_index()
        self._last_at_start[replica.group] = replica.log.term(last), last

    def drop(self, group: GroupId) -> None:
        """Forgets `group`, whose replica has closed."""
        self._drop(group)
        self._last_at_start.pop(group, None)
        self.records.pop(group, None)
        self.lock_records.pop(group, None)
        self._unchecked.discard(group)
        self.comparisons.drop(group)

    def on_applied(self, replica: Replica, entry: Entry) -> None:
        """Starts hashing the replica's state if `entry` is a scrub *mark*.

        `entry` is the last entry that the replica has applied. A mark is a log entry
        that tells the replicas to hash their state at its index.
        """
        if is_mark(entry):
            self._start_hashing(replica, entry)

    def receive(self, group: GroupId, message: ScrubHash | ScrubReply) -> None:
        """Records a member's state hash (on the leader), or acts on the leader's reply to ours."""
        if group not in self._replicas:
            return
        if isinstance(message, ScrubHash):
            self.comparisons.on_hash(group, message)
        else:
            self._on_reply(group, message)

    def tick(self) -> None:
        """Continues hashing, resends unanswered hashes, and advances the scrubs led here."""
        self._ticks += 1
        if self._jobs:
            self._continue_hashing()
            self._resend_hashes()
        self.comparisons.tick()

    def close(self) -> None:
        """Stops all hashing, and closes the engine snapshots that it reads."""
        for group in list(self._jobs):
            self._drop(group)

    # This replica's own state

    def _start_hashing(self, replica: Replica, entry: Entry) -> None:
        """Starts hashing the state as of `entry`, which began a scrub, unless that scrub is
        outdated."""
        group = replica.group
        if (entry.term, entry.index) <= self._last_at_start[
            group
        ] or entry.term != replica.core.term:
            return
        at_full_pace = is_at_full_speed(entry.data)
        self._drop(group)
        if (not self._policy.bytes_per_tick and not at_full_pace) or self.hashing >= HASH_JOBS_MAX:
            self.comparisons.skip_own_hash(group)
            return
        try:
            generation = load_generation(self._engine, group).number
            hasher = StateHasher(self._engine, group, generation)
        except CorruptionError as problem:
            self._on_unreadable(group, entry.term, entry.index, problem)
            return
        spare = self._shared.space.spare_bytes
        self._jobs[group] = HashJob(group, entry.term, entry.index, at_full_pace, hasher, spare)

    def _continue_hashing(self) -> None:
        for group, job in list(self._jobs.items()):
            job.age_ticks += 1
            if job.hash is None and self._is_space_needed(job):
                _log.warning("scrub given up: disk space is running out", of=_group_name(group))
                self._unchecked.add(group)
                self._drop(group)
                self.comparisons.skip_own_hash(group)
        self._allowance.renew()
        for job in self._throttle.tick(self._jobs.values(), self._allowance):
            where = job.group, job.term, job.index
            if job.problem is None:
                self.lock_records[job.group] = job.hasher.lock_records
                self._report(*where, job.hash)
            else:
                self._on_unreadable(*where, job.problem)

    def _is_space_needed(self, job: HashJob) -> bool:
        """Whether to abandon `job`, whose view keeps every file that compactions replace.

        Under heavy writes, that is a copy of all the node's data within minutes.
        """
        space = self._shared.space
        is_long = job.age_ticks >= self._policy.speedup_ticks
        if space.is_short and (is_long or not job.at_full_pace):
            return True
        return job.spare_bytes - space.spare_bytes > max(space.spare_bytes, _USUAL_GROWTH_BYTES)

    def _report(self, group: GroupId, term: Term, index: Index, found: int | None) -> None:
        """Sends this replica's hash to the leader, unless the term has changed since the scrub
        began."""
        replica = self._replicas[group]
        core = replica.core
        if core.term != term or core.leader is None:
            return
        message = ScrubHash(replica.me, core.leader, term, index, found)
        if core.leader == replica.me:
            self.comparisons.on_hash(group, message)
        else:
            self._post(group, message)

    def _resend_hashes(self) -> None:
        for group, job in list(self._jobs.items()):
            if self._replicas[group].core.term != job.term:
                self._drop(group)
            elif job.hash is not None:
                job.silent_ticks += 1
                if job.silent_ticks >= SILENCE_TICKS_MAX:
                    self._drop(group)
                elif (
                    job.silent_ticks % (VERDICT_POLL_TICKS if job.is_acknowledged else RESEND_TICKS)
                    == 0
                ):
                    self._report(group, job.term, job.index, job.hash)

    def _drop(self, group: GroupId) -> None:
        job = self._jobs.pop(group, None)
        if job is not None:
            job.hasher.close()

    # Verdicts

    def has_undecided(self) -> bool:
        """Returns whether the last scrub of some group found differing states, and no majority."""
        records = self.records.values() if self.mismatches else ()
        return any(each.outcome is Outcome.UNDECIDED for each in records)

    def _on_reply(self, group: GroupId, reply: ScrubReply) -> None:
        own = self._jobs.get(group)
        if own is not None and (own.term, own.index) != (reply.term, reply.index):
            own = None
        if reply.outcome is Outcome.PENDING:
            if own is not None:
                own.is_acknowledged, own.silent_ticks = True, 0
            return
        if own is not None:
            self._drop(group)
        if reply.outcome is Outcome.FORGOTTEN:
            return
        is_hashed = own is not None and own.hash is not None
        self._record(group, reply.term, reply.index, reply.outcome, is_hashed)
        if own is not None and reply.is_suspect and reply.outcome is Outcome.DIVERGED:
            self._on_diverged(group, reply.index, own.hash, reply.hash)

    def _on_verdict(self, replica: Replica, result: ScrubResult) -> None:
        group, found = replica.group, result.verdict
        self._record(group, result.term, result.index, found.outcome, replica.me in result.hashes)
        self._drop(group)
        details = {
            "of": _group_name(group),
            "index": result.index,
            "hashes": {member: _hex(value) for member, value in result.hashes.items()},
        }
        if found.outcome is Outcome.DIVERGED:
            _log.error("scrub: replicas have a damaged state", named=found.suspects, **details)
        elif found.outcome is Outcome.UNDECIDED:
            _log.critical("scrub: states differ, and none has a majority", **details)
        if found.outcome is Outcome.DIVERGED and replica.me in found.suspects:
            self._on_diverged(group, result.index, result.hashes[replica.me], found.hash)

    def _record(
        self, group: GroupId, term: Term, index: Index, outcome: Outcome, is_hashed: bool
    ) -> None:
        last = self.records.get(group)
        if last is not None and (last.term, last.index) >= (term, index):
            return
        self.records[group] = ScrubRecord(term, index, outcome, self._ticks)
        if is_hashed:
            self._unchecked.discard(group)
        else:
            self._unchecked.add(group)
        if outcome.is_mismatch or not self._unchecked:
            self.finished, self._finished_tick = self.finished + 1, self._ticks
        self.mismatches += outcome.is_mismatch
        self.comparisons.schedule_next(group)

    def _on_diverged(
        self, group: GroupId, index: Index, own: int | None, majority: int | None
    ) -> None:
        """Quarantines the local state if its hash differs from the majority's. An unreadable state
        is already quarantined."""
        if own is not None and majority is not None and own != majority:
            self._quarantine(
                group,
                f"a scrub has found the state of {_group_name(group)} on replica {self._shared.me}"
                f" damaged: at index {index} it has hash {_hex(own)}, and a majority has"
                f" {_hex(majority)}",
            )

    def _on_unreadable(
        self, group: GroupId, term: Term, index: Index, problem: CorruptionError
    ) -> None:
        self._drop(group)
        self._report(group, term, index, None)
        self._quarantine(
            group,
            f"a scrub could not read the state of {_group_name(group)} on replica"
            f" {self._shared.me} at index {index}: {problem}",
        )

    def _quarantine(self, group: GroupId, reason: str) -> None:
        # The engine may be too damaged or too full to record the quarantine. Stop anyway.
        with contextlib.suppress(KVStoreError, OSError):
            quarantine(self._engine, group, reason)
        if not self._shared.guard.is_stopped:
            self._shared.outbox.send()  # so that the others learn the verdict
            self._shared.guard.fail_after_delay(Quarantined(reason, group))


def _group_name(group: GroupId) -> str:
    return "the meta group" if group == META_GROUP else f"partition {partition_of(group)}"


def _hex(value: int | None) -> str:
    return "none" if value is None else f"{value:016x}"
