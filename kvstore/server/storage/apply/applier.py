"""Applies the committed entries of all groups as one *batch*, with one engine write.

Apply depends only on the log and the state, so every replica reaches the same bytes. Data,
sessions, the applied index and the group's configuration are written in one batch. After a crash
they are therefore consistent, and replay resumes after the applied index.

Puts and deletes are by far the most frequent operations, and many keys may expire at once. These
take a fast path that needs only the header of the replaced record (simple_writes.py). A partition
with any other operation in the batch takes the general path (changes.py).
"""

from collections.abc import Sequence
from math import inf
from typing import Final, Protocol

from kvstore.cluster.ids import GroupId, Index
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.codec.byteslist import CodecError
from kvstore.codec.command import BLIND_KINDS, HEADER_ONLY_KINDS, Command, decode_command
from kvstore.codec.peer.scrub import is_mark
from kvstore.codec.results import CommandOutcome, encode_refusal
from kvstore.errors import InvariantViolation
from kvstore.server.storage.apply.changes import PartitionChanges
from kvstore.server.storage.apply.cold_reads import ColdReads, NotCached, cold_headers, cold_records
from kvstore.server.storage.apply.header_cache import HeaderCache
from kvstore.server.storage.apply.simple_writes import SimpleWrites
from kvstore.server.storage.engine.engine import PAGE_S_MAX, Engine, WriteBatch
from kvstore.server.storage.state.history import HistoryChanges
from kvstore.server.storage.state.intents import must_refuse_for_intent
from kvstore.server.storage.state.partition_state import PartitionState
from kvstore.server.storage.state.position import encode_position

BatchWork = Sequence[tuple[PartitionState, Sequence[Entry]]]
"""The committed entries to apply, in order, by partition. Each partition appears at most once."""

BATCH_READ_S: Final = 5 * PAGE_S_MAX
"""A batch that must not wait for the disk applies no further entry after reading for this long."""
BATCH_WORK_BYTES = 8 << 20
"""Once a batch's commands have done this much work, the batch applies no further entry. Even a
small command can reach the limit: it may rewrite large values, check ranges, or resolve intents."""

_NORMAL: Final = EntryKind.NORMAL
_MEMBERSHIP: Final = EntryKind.MEMBERSHIP


class _ApplyPath(Protocol):
    """An apply path, fast or general, for the commands of one partition in one engine write."""

    revision: int
    clock_ms: int
    work_bytes: int

    def apply(self, command: Command, index: Index) -> bytes:
        """Applies `command`, the entry at `index`, and returns its encoded result."""

    def events(self, command: Command, data: bytes, result: bytes) -> bytes:
        """Returns the events (codec/watch/events.py) of the last command, given its bytes and
        result."""

    def write(self, batch: WriteBatch) -> list[bytes]:
        """Adds any remaining changes to `batch`, and returns the engine keys that they change."""


class _PartitionBatch:
    """The decoded entries of one partition in the batch that is being applied."""

    __slots__ = ("commands", "engine_keys", "entries", "is_simple", "state")

    def __init__(
        self,
        state: PartitionState,
        entries: Sequence[Entry],
        commands: list[Command | None],
        is_simple: bool,
    ) -> None:
        self.state = state
        self.entries = entries
        self.commands = commands
        """The decoded command of each entry; None for an entry without a command."""
        self.is_simple = is_simple
        """Whether the fast path applies: only HEADER_ONLY_KINDS, no intents, no previous values
        wanted."""
        self.engine_keys: list[list[bytes]] = []
        """On the fast path, the prefixed keys of each entry, parallel to the entries."""
        if is_simple:
            prefix = state.data_prefix
            for command in commands:
                keys = [] if command is None else [prefix + key for key in command.keys]
                self.engine_keys.append(keys)


def apply_batch(
    engine: Engine,
    work: BatchWork,
    headers: HeaderCache | None = None,
    *,
    avoids_disk: bool = False,
) -> list[list[bytes]]:
    """Applies the entries in `work` with one engine write, and returns the result of each entry, by
    partition.

    Once BATCH_WORK_BYTES is reached, the remaining entries are not applied and have no results.
    With `avoids_disk`, the same holds for BATCH_READ_S, and NotCached is raised if entries need
    records from a slow disk, unless their partition `is_prefetched`.

    Results are encoded as in codec/results.py. An empty command, a membership change or the entry
    that starts a scrub changes no data and has an empty result. `headers` caches record headers to
    save reads. Either pass the same cache on every call for an engine, or never pass one.

    Engine errors propagate. Raises InvariantViolation if an entry does not follow the applied
    index, or if a command does not decode, which no leader proposes. After an error nothing was
    applied.
    """
    if headers is None:
        headers = HeaderCache(0)
    parts = _plan(work)
    try:
        cold = _load_headers(engine, parts, headers, avoids_disk=avoids_disk)
        if not cold:
            until_s = engine.read_s + BATCH_READ_S if avoids_disk else inf
            return _apply(engine, parts, headers, until_s)
    except BaseException:
        # The fast path updates the cache before the engine write, so the cache may now describe
        # records that were never written.
        headers.clear()
        for part in parts:
            part.state.roll_back()
        raise
    raise NotCached(cold)  # outside the `try`, because nothing was applied and the cache is valid


def _apply(
    engine: Engine, parts: list[_PartitionBatch], headers: HeaderCache, until_s: float
) -> list[list[bytes]]:
    batch = engine.new_batch()
    results: list[list[bytes]] = []
    done: list[tuple[_PartitionBatch, _ApplyPath, HistoryChanges | None]] = []
    changed: list[bytes] = []
    work_bytes = 0
    for part in parts:
        # The first partition always gets its turn, so that every batch makes progress.
        if work_bytes >= BATCH_WORK_BYTES or (results and engine.read_s >= until_s):
            break
        state = part.state
        history: HistoryChanges | None = None
        path: _ApplyPath
        if part.is_simple:
            if state.history.head is not None:
                history = HistoryChanges(state.history, batch)
            path = SimpleWrites(batch, state, part.engine_keys, headers.young)
        else:
            # Otherwise a follower would still expect due keys after they are gone, and would keep
            # its deletes off the fast path.
            state.expiries.refresh(state.clock_ms, state.applied_index)
            # Even a partition without a history needs this, because a command may start one.
            history = HistoryChanges(state.history, batch)
            path = PartitionChanges(state, history)
        results.append(_apply_entries(part, path, history, BATCH_WORK_BYTES - work_bytes, until_s))
        if len(results[-1]) < len(part.entries):
            # The stored position and configuration must cover only the entries that were applied.
            part.entries = part.entries[: len(results[-1])]
        changed += path.write(batch)
        state.write_tables(batch)
        batch.put(state.state_key, _position_after(part, path))
        configuration = latest_configuration(part.entries)
        if configuration is not None:
            batch.put(state.configuration_key, configuration)
        done.append((part, path, history))
        work_bytes += path.work_bytes
    engine.write(batch)
    headers.forget(changed)  # the general path writes records without updating the cache
    headers.trim()
    for part, path, history in done:
        _advance(part, path)
        if history is not None:
            part.state.history.commit(history)
    return results


def latest_configuration(entries: Sequence[Entry]) -> bytes | None:
    """Returns the last configuration among `entries`, still encoded; None if there is none."""
    configuration = None
    for entry in entries:
        if entry.kind is _MEMBERSHIP:
            configuration = entry.data
    return configuration


def _plan(work: BatchWork) -> list[_PartitionBatch]:
    """Decodes the commands in `work`, and checks that their log indexes are consecutive.

    Also chooses whether each partition is applied on the fast path or the general path.
    """
    if len({state.group for state, _ in work}) != len(work):
        raise InvariantViolation("a partition appears twice in one batch")
    parts: list[_PartitionBatch] = []
    for state, entries in work:
        expected = state.applied_index
        commands: list[Command | None] = []
        for entry in entries:
            index, data = entry.index, entry.data
            expected = Index(expected + 1)
            if index != expected:
                raise InvariantViolation(
                    f"group {state.group}: entry {index} to be applied where {expected} is next"
                )
            if not data or entry.kind is not _NORMAL or is_mark(entry):
                commands.append(None)
                continue
            try:
                command = decode_command(data)
            except CodecError as problem:
                raise InvariantViolation(
                    f"group {state.group}: the command at {index} does not decode: {problem}"
                ) from problem
            commands.append(command)
        is_simple = needs_only_headers(state, commands)
        parts.append(_PartitionBatch(state, entries, commands, is_simple))
    return parts


def needs_only_headers(state: PartitionState, commands: Sequence[Command | None]) -> bool:
    """Returns whether the fast apply path can apply `commands` to `state`."""
    head = state.history.head
    # The fast path checks no locks, and does not read the previous values that a history may keep.
    if len(state.intents) or (head is not None and head.previous):
        return False
    for command in commands:
        if command is not None and command.kinds.translate(None, HEADER_ONLY_KINDS):
            return False
    return not _may_delete_expired_key(state, commands)


def _may_delete_expired_key(state: PartitionState, commands: Sequence[Command | None]) -> bool:
    """Returns whether `commands` may delete a key whose TTL has passed.

    Such a key must expire first, which the fast apply path cannot do.
    """
    clock_ms, reads_keys = state.clock_ms, False
    for command in commands:
        if command is not None:
            clock_ms = max(clock_ms, command.clock_ms)
            # Under rules 0, and in a command of only puts, expired keys are not removed first.
            reads_keys = reads_keys or (
                command.rules > 0 and bool(command.kinds.translate(None, BLIND_KINDS))
            )
    return reads_keys and state.expiries.may_be_due(clock_ms)


def _load_headers(
    engine: Engine, parts: list[_PartitionBatch], headers: HeaderCache, *, avoids_disk: bool
) -> dict[GroupId, ColdReads]:
    """Loads the record headers that the fast path needs, reading cache misses from the engine.

    With `avoids_disk`, leaves out the reads of either path that would wait for a slow disk, and
    returns them.
    """
    unknown: list[bytes] = []
    cold: dict[GroupId, ColdReads] = {}
    for part in parts:
        state = part.state
        own: list[bytes] = []
        for keys in part.engine_keys:
            own.extend(headers.load(keys))
        if avoids_disk and not state.is_prefetched and (own or not part.is_simple):
            reads = (
                cold_headers(state, own, headers)
                if part.is_simple
                else cold_records(state, part.commands)
            )
            if reads is not None:
                cold[state.group] = reads
                # `load` has entered these keys as absent, and a later batch would believe that.
                headers.forget(reads.keys)
                own = [key for key in own if key in headers.young]
        unknown += own
    headers.read(engine, unknown)
    return cold


def _apply_entries(
    part: _PartitionBatch,
    path: _ApplyPath,
    history: HistoryChanges | None,
    work_bytes_max: int,
    until_s: float,
) -> list[bytes]:
    """Applies one partition's commands, skipping retries, and returns one result per entry.

    Stops once the commands have done `work_bytes_max` of work, or the engine's reading time has
    reached `until_s`. Their events go to `history`, unless it is None.
    """
    state, entries = part.state, part.entries
    results: list[bytes] = []
    for position, command in enumerate(part.commands):
        if command is None:
            results.append(b"")
            continue
        entry, request_id = entries[position], command.request_id
        if request_id is not None:
            sessions = state.sessions
            known = sessions.lookup(request_id, Index(entry.index - 1))
            if (
                known is None
                and not part.is_simple
                and len(state.intents)
                and must_refuse_for_intent(state.intents, command)
            ):
                # This client cannot retry single operations, but it resends a command that came too
                # early. The refusal is not stored, so that a later attempt can succeed.
                known = encode_refusal(CommandOutcome.WINDOW_FULL, entry.index - 1)
            if known is not None:
                results.append(known)
                continue
        before = path.revision
        # The session stores this refusal, so that no late copy is applied after a lift.
        result = state.read_only.refusal(command) if state.read_only.entries else None
        if result is None:
            result = path.apply(command, entry.index)
        if history is not None and history.head is not None and path.revision != before:
            history.add(before, path.revision, path.events(command, entry.data, result))
        if request_id is not None:
            sessions.store(request_id, entry.index, result)
        results.append(result)
        # The limits are checked after the command, so that even the heaviest one gets applied.
        if path.work_bytes >= work_bytes_max or state.engine.read_s >= until_s:
            break
    return results


def _position_after(part: _PartitionBatch, path: _ApplyPath) -> bytes:
    state, entries = part.state, part.entries
    return encode_position(
        state.applied_index + len(entries),
        path.revision,
        entries[-1].term if entries else state.term,
        path.clock_ms,
        state.forgotten_through,
    )


def _advance(part: _PartitionBatch, path: _ApplyPath) -> None:
    """Advances the partition's in-memory state after the engine write has succeeded."""
    state, entries = part.state, part.entries
    state.applied_index = Index(state.applied_index + len(entries))
    state.revision, state.clock_ms = path.revision, path.clock_ms
    state.term = entries[-1].term if entries else state.term
    state.commit_tables()
    if state.is_prefetched or state.prefetched:
        state.forget_prefetched()
    if isinstance(path, PartitionChanges):
        for expiry_ms in path.expiries:
            state.expiries.record(expiry_ms)
