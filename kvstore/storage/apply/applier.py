"""Applies committed entries: a whole round, over all groups, as one engine write.

Apply is a function of the log and the state alone, so that every replica comes to the same bytes.
Data, sessions, applied index and the group's configuration as of it are in the same batch: after a
crash they fit together, and replay goes on after the applied index.

Puts and deletes are by far the most frequent, and many keys may end at once: those need only the
head of the record that they replace (`simple_writes`). A partition that does anything else in a
round takes the longer way, by `changes`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from kvstore.cluster.ids import Index
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.codec.byteslist import CodecError
from kvstore.codec.command import HEAD_KINDS, Command, decode_command
from kvstore.codec.record import HEADER, HEADER_BYTES, RECORD_FORMAT
from kvstore.codec.results import CommandOutcome, encode_refusal
from kvstore.codec.scrub import is_mark
from kvstore.errors import CorruptionError, InvariantViolation
from kvstore.storage.apply.changes import PartitionChanges
from kvstore.storage.apply.header_cache import HeadCache, head_of
from kvstore.storage.apply.simple_writes import SimpleWrites
from kvstore.storage.engine.engine import Engine, WriteBatch
from kvstore.storage.state.history import HistoryChanges
from kvstore.storage.state.intents import meets_intent
from kvstore.storage.state.partition_state import PartitionState
from kvstore.storage.state.position import encode_position

RoundWork = Sequence[tuple[PartitionState, Sequence[Entry]]]
"""Each partition at most once, with its committed entries in order."""

READ_AT_ONCE: Final = 256
"""Records in one read: their values come along, and may be large."""
ROUND_WORK_BYTES = 8 << 20
"""After its commands have rewritten or returned so many stored bytes, a round takes no further
partition. A small command can do that to large values."""


class _Way(Protocol):
    """How the commands of one partition are done in one round."""

    revision: int
    clock_ms: int

    def apply(self, command: Command, index: Index) -> bytes:
        """Does `command`, which stands in the entry `index`; returns its result."""

    def events(self, command: Command, data: bytes, result: bytes) -> bytes:
        """The events of the last command (codec/events.py): `data`, which came to `result`."""

    def write(self, batch: WriteBatch) -> list[bytes]:
        """Puts the remaining changes into `batch`; returns the users' keys that they concern."""


class _Part:
    """The entries of one partition in this round, decoded."""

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
        """Parallel to the entries; None for one without a command."""
        self.is_simple = is_simple
        """HEAD_KINDS alone, and nobody asks what they replace."""
        self.engine_keys: list[list[bytes]] = []
        """Parallel to the entries of a simple part: the keys of each, with their prefix."""
        if is_simple:
            prefix = state.data_prefix
            for command in commands:
                keys = [] if command is None else [prefix + key for key in command.keys]
                self.engine_keys.append(keys)


def apply_round(
    engine: Engine, work: RoundWork, heads: HeadCache | None = None
) -> list[list[bytes]]:
    """Applies `work` with one write; returns the results, entry by entry.

    If the first partitions reach ROUND_WORK_BYTES, the others are not applied and have no results.

    A result is encoded as codec/results.py says. It is empty for an empty command, a change of
    membership or a mark, which change no data. `heads` saves reads: hand in one cache per engine
    with every call, or with none.

    Raises what the engine raises. Raises InvariantViolation when an index does not follow the
    applied one, or a command does not decode: leaders propose none such. Then nothing was applied.
    """
    if heads is None:
        heads = HeadCache(0)
    parts = _plan(work)
    try:
        return _apply(engine, parts, heads)
    except BaseException:
        heads.clear()
        for part in parts:
            part.state.roll_back()
        raise


def _apply(engine: Engine, parts: list[_Part], heads: HeadCache) -> list[list[bytes]]:
    _load_heads(engine, parts, heads)
    batch = engine.new_batch()
    results: list[list[bytes]] = []
    done: list[tuple[_Part, _Way, HistoryChanges | None]] = []
    changed: list[bytes] = []
    work_bytes = 0
    for part in parts:
        if work_bytes >= ROUND_WORK_BYTES:
            break
        state = part.state
        history: HistoryChanges | None = None
        way: _Way
        if part.is_simple:
            if state.history.head is not None:
                history = HistoryChanges(state.history, batch)
            way = SimpleWrites(batch, state, part.engine_keys, heads.young)
        else:
            history = HistoryChanges(state.history, batch)
            way = PartitionChanges(state, history)
        results.append(_apply_entries(part, way, history))
        changed += [state.data_prefix + key for key in way.write(batch)]
        state.write_tables(batch)
        batch.put(state.state_key, _position_after(part, way))
        configuration = latest_configuration(part.entries)
        if configuration is not None:
            batch.put(state.configuration_key, configuration)
        done.append((part, way, history))
        if isinstance(way, PartitionChanges):
            work_bytes += way.work_bytes
    engine.write(batch)
    heads.forget(changed)
    heads.trim()
    for part, way, history in done:
        _advance(part, way)
        if history is not None:
            part.state.history.commit(history)
    return results


def latest_configuration(entries: Sequence[Entry]) -> bytes | None:
    """The last configuration among `entries`, as it is stored; None where there is none."""
    configuration = None
    for entry in entries:
        if entry.kind is EntryKind.MEMBERSHIP:
            configuration = entry.data
    return configuration


def _plan(work: RoundWork) -> list[_Part]:
    """The commands of every entry, decoded."""
    if len({state.group for state, _ in work}) != len(work):
        raise InvariantViolation("a partition has two places in one round")
    parts: list[_Part] = []
    for state, entries in work:
        expected = state.applied_index
        commands: list[Command | None] = []
        is_simple = not len(state.intents) and (
            state.history.head is None or not state.history.head.previous
        )
        for entry in entries:
            index, data = entry.index, entry.data
            expected = Index(expected + 1)
            if index != expected:
                raise InvariantViolation(
                    f"group {state.group}: entry {index} to be applied where {expected} is next"
                )
            if not data or entry.kind is not EntryKind.NORMAL or is_mark(entry):
                commands.append(None)
                continue
            try:
                command = decode_command(data)
            except CodecError as problem:
                raise InvariantViolation(
                    f"group {state.group}: the command at {index} does not decode: {problem}"
                ) from problem
            commands.append(command)
            is_simple = is_simple and not command.kinds.translate(None, HEAD_KINDS)
        parts.append(_Part(state, entries, commands, is_simple))
    return parts


def _load_heads(engine: Engine, parts: list[_Part], heads: HeadCache) -> None:
    """Loads the heads that the simple parts need; reads those that the cache does not have."""
    unknown: list[bytes] = []
    for part in parts:
        for keys in part.engine_keys:
            unknown.extend(heads.load(keys))
    for start in range(0, len(unknown), READ_AT_ONCE):
        some = unknown[start : start + READ_AT_ONCE]
        for key, record in zip(some, engine.get_many(some), strict=True):
            if record is None:
                continue
            if len(record) < HEADER_BYTES or record[0] != RECORD_FORMAT:
                raise CorruptionError(f"the record under engine key {key!r} is unreadable")
            _, version, create_revision, _, expiry_ms = HEADER.unpack_from(record)
            heads.young[key] = head_of(version, create_revision, expiry_ms)


def _apply_entries(part: _Part, way: _Way, history: HistoryChanges | None) -> list[bytes]:
    """Applies the commands of `part`, each command of a session once; a result per entry.

    `history` takes their events; None: none are kept."""
    state, entries = part.state, part.entries
    results: list[bytes] = []
    for place, command in enumerate(part.commands):
        if command is None:
            results.append(b"")
            continue
        entry, stamp = entries[place], command.stamp
        if stamp is not None:
            known = state.sessions.answer(stamp, Index(entry.index - 1))
            if known is None and len(state.intents) and meets_intent(state.intents, command):
                known = encode_refusal(CommandOutcome.WINDOW_FULL, entry.index - 1)
            if known is not None:
                results.append(known)
                continue
        before = way.revision
        result = way.apply(command, entry.index)
        if history is not None and history.head is not None and way.revision != before:
            history.add(before, way.revision, way.events(command, entry.data, result))
        if stamp is not None:
            state.sessions.keep(stamp, entry.index, result)
        results.append(result)
    return results


def _position_after(part: _Part, way: _Way) -> bytes:
    state, entries = part.state, part.entries
    return encode_position(
        state.applied_index + len(entries),
        way.revision,
        entries[-1].term if entries else state.term,
        way.clock_ms,
        state.forgotten_through,
    )


def _advance(part: _Part, way: _Way) -> None:
    """The engine has it: the partition stands there now."""
    state, entries = part.state, part.entries
    state.applied_index = Index(state.applied_index + len(entries))
    state.revision, state.clock_ms = way.revision, way.clock_ms
    state.term = entries[-1].term if entries else state.term
    state.commit_tables()
    if isinstance(way, PartitionChanges):
        for expiry_ms in way.expiries():
            state.expiries.note(expiry_ms)
