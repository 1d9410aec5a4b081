"""Synthetic histories of change streams: valid ones, and planted bugs.

Each partition is a log of changes. Writers append to it at one moment between invocation and
return, and watchers receive its contents. A planted bug is invalid by construction, independently
of the judge.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from random import Random

from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, RecordedReceipt
from kvstore.proof.judge.stream import RecordedChange, RecordedChangeKind, RecordedStream

PREFIX = b"w/"
PUT, DELETE, EXPIRY = RecordedChangeKind.PUT, RecordedChangeKind.DELETE, RecordedChangeKind.EXPIRY


@dataclass(frozen=True)
class StreamHistoryConfig:
    """The parameters of a generated history."""

    writes: int = 300
    partitions: int = 2
    keys: int = 5
    """The number of keys per kind and partition: registers, counters, and keys with a TTL."""
    clients: int = 6
    unknown: float = 0.1
    watchers: int = 4
    parts: int = 6
    """The number of streams per watcher. Each resumes where the previous one ended."""


class Store:
    """Partitions, and what clients saw of them."""

    def __init__(self, random: Random, shape: StreamHistoryConfig) -> None:
        self.random, self.shape = random, shape
        self.history = History()
        self.logs: list[list[RecordedChange]] = [[] for _ in range(shape.partitions)]
        self.current: dict[bytes, RecordedChange] = {}
        self.now_ns = 10

    def write(self) -> None:
        """Adds a write of a random kind, which may overlap other operations."""
        random = self.random
        partition = random.randrange(self.shape.partitions)
        kind, place = random.choice("rrcm"), random.randrange(self.shape.keys)
        key = PREFIX + b"%d%s%d" % (partition, kind.encode(), place)
        held = self.current.get(key)
        if kind == "m" and held is not None:
            self._append_change(partition, EXPIRY, key, None)
            return
        self.now_ns += 10
        begins_ns, ends_ns = self.now_ns - random.randrange(8), self.now_ns + random.randrange(8)
        client = random.randrange(self.shape.clients)
        operation = Operation(client, OpKind.TRANSFER, key, begins_ns, OpOutcome.OK, ends_ns)
        if kind == "c":
            by = random.randint(1, 3)
            total = by + (0 if held is None else int(held.value or b"0"))
            operation.op, operation.input, operation.output = (
                OpKind.INCREMENT,
                b"%d" % by,
                b"%d" % total,
            )
            change = (PUT, operation.output)
        elif kind == "r" and held is not None and random.random() < 0.4:
            operation.op, operation.applied = OpKind.DELETE, True
            change = (DELETE, None)
        else:
            operation.op, operation.input = OpKind.PUT, b"%d.%d" % (client, self.now_ns)
            change = (PUT, operation.input)
        if kind == "m":  # it may expire at any time from now on
            self.history.add(Operation(0, OpKind.DELETE, key, begins_ns, OpOutcome.UNKNOWN))
        is_unknown = random.random() < self.shape.unknown
        if not is_unknown or random.random() < 0.5:
            revision = self._append_change(partition, *change[:1], key, change[1])
            if operation.op is OpKind.PUT:
                operation.partition, operation.receipt = partition, RecordedReceipt(revision)
        if is_unknown:
            operation = replace(
                *(operation,),
                outcome=OpOutcome.UNKNOWN,
                returned_ns=None,
                output=None,
                applied=None,
            )
            operation.partition = operation.receipt = None
        self.history.add(operation)

    def _append_change(
        self, partition: int, kind: RecordedChangeKind, key: bytes, value: bytes | None
    ) -> int:
        log = self.logs[partition]
        change = RecordedChange(partition, len(log) + 1, kind, key, value)
        log.append(change)
        if kind is PUT:
            self.current[key] = change
        else:
            self.current.pop(key, None)
        return change.revision

    def read_revisions(self) -> None:
        """Reads a key of each partition, which records the partition's current revision."""
        for partition, log in enumerate(self.logs):
            self.now_ns += 10
            key = PREFIX + b"%dnever" % partition
            self.history.add(
                Operation(
                    *(90, OpKind.GET, key, self.now_ns, OpOutcome.OK, self.now_ns + 1),
                    partition=partition,
                    receipt=RecordedReceipt(len(log)),
                )
            )

    def position(self) -> dict[int, int]:
        """Returns the current revision of each partition."""
        return {partition: len(log) for partition, log in enumerate(self.logs)}

    def watch(self, client: int, after: dict[int, int] | None) -> dict[int, int]:
        """Delivers all changes after a position to one watcher, or a snapshot if it has none."""
        self.now_ns += 10
        through, given = self.position(), []
        if after is None:
            given = [replace(each, is_snapshot=True) for each in self.current.values()]
        else:
            given = [each for p, log in enumerate(self.logs) for each in log[after[p] :]]
        stream = RecordedStream(after or {}, through, tuple(given))
        times = (self.now_ns, OpOutcome.OK, self.now_ns + 5)
        self.history.add(Operation(client, OpKind.WATCH, PREFIX, *times, stream=stream))
        return through


def good_streams(random: Random, shape: StreamHistoryConfig) -> History:
    """Returns a valid history of writers and watchers. Some watchers begin with a snapshot."""
    store = Store(random, shape)
    at: dict[int, dict[int, int] | None] = {
        100 + number: dict.fromkeys(range(shape.partitions), 0) if number % 2 else None
        for number in range(shape.watchers)
    }
    turns = shape.watchers * shape.parts
    for _ in range(turns):
        for _ in range(shape.writes // turns):
            store.write()
        store.read_revisions()
        client = random.choice(list(at))
        at[client] = store.watch(client, at[client])
    store.read_revisions()
    for client, after in at.items():
        store.watch(client, after)
    return store.history


# Planted bugs

Plant = Callable[[Random, History], None]


def _part(
    random: Random, history: History, kind: RecordedChangeKind = PUT
) -> tuple[Operation, RecordedChange]:
    """Picks a stream that resumes from a cursor, and a change in it."""
    parts = [each for each in history.operations if each.stream and each.stream.after]
    choices = [
        (part, change)
        for part in parts
        for change in (part.stream.changes if part.stream else ())
        if change.kind is kind
    ]
    return random.choice(choices)


def _set_changes(part: Operation, changes: list[RecordedChange]) -> None:
    assert part.stream is not None
    part.stream = replace(part.stream, changes=tuple(changes))


def _changes(part: Operation) -> list[RecordedChange]:
    assert part.stream is not None
    return list(part.stream.changes)


def miss_a(kind: RecordedChangeKind) -> Plant:
    """One stream skips a change."""

    def plant(random: Random, history: History) -> None:
        part, change = _part(random, history, kind)
        _set_changes(part, [each for each in _changes(part) if each != change])

    return plant


def lose_a_delete(random: Random, history: History) -> None:
    """No stream delivers an acknowledged delete."""
    gone = _part(random, history, DELETE)[1]
    while not _is_acknowledged(history, gone):
        gone = _part(random, history, DELETE)[1]
    for part in [each for each in history.operations if each.stream]:
        _set_changes(part, [each for each in _changes(part) if each != gone])


def _is_acknowledged(history: History, gone: RecordedChange) -> bool:
    """Whether every delete of the change's key was acknowledged."""
    deletes = [e for e in history.operations if e.op is OpKind.DELETE and e.key == gone.key]
    return all(each.is_ok for each in deletes)


def deliver_twice(random: Random, history: History) -> None:
    """A stream delivers a change twice."""
    part, change = _part(random, history)
    _set_changes(part, [*_changes(part), change])


def deliver_out_of_order(random: Random, history: History) -> None:
    """A stream delivers the changes of a partition in reverse order."""
    part, change = _part(random, history)
    of_partition = [each for each in _changes(part) if each.partition == change.partition]
    while len(of_partition) < 2:
        part, change = _part(random, history)
        of_partition = [each for each in _changes(part) if each.partition == change.partition]
    others = [each for each in _changes(part) if each.partition != change.partition]
    _set_changes(part, [*others, *reversed(of_partition)])


def begin_at_the_first_position(random: Random, history: History) -> None:
    """A stream that resumes from a cursor redelivers earlier changes."""
    parts = [each for each in history.operations if each.stream and each.stream.after]
    client = random.choice([each.client for each in parts if _changes(each)])
    of_client = [each for each in parts if each.client == client]
    every = [change for part in of_client for change in _changes(part)]
    _set_changes(of_client[-1], every)


def make_up(random: Random, history: History) -> None:
    """Streams deliver a value that no client wrote."""
    _part_of, change = _part(random, history)
    made_up = replace(change, value=b"nobody")
    for each in [each for each in history.operations if each.stream]:
        _set_changes(each, [made_up if one == change else one for one in _changes(each)])
    for each in history.operations:
        if each.key == change.key and each.input == change.value:
            each.receipt = None


def write_twice(random: Random, history: History) -> None:
    """One write has two changes."""
    store_end = max(
        (each.stream.through[0], place)
        for place, each in enumerate(history.operations)
        if each.stream
    )[1]
    part = history.operations[store_end]
    assert part.stream is not None
    _part_of, change = _part(random, history)
    revision = part.stream.through[change.partition] + 1
    again = replace(change, revision=revision)
    through = {**part.stream.through, change.partition: revision}
    part.stream = replace(part.stream, through=through, changes=(*part.stream.changes, again))


def run_ahead(random: Random, history: History) -> None:
    """A stream reports progress up to revisions that its partitions reach only later."""
    parts = [each for each in history.operations if each.stream]
    part = random.choice(parts[: len(parts) // 2])
    assert part.stream is not None
    through = {partition: at + 50 for partition, at in part.stream.through.items()}
    part.stream = replace(part.stream, through=through)


def lack_a_key(random: Random, history: History) -> None:
    """A snapshot lacks a counter, and the stream does not deliver it either."""
    shown = [
        (part, change)
        for part in history.operations
        for change in (_changes(part) if part.stream else ())
        if change.is_snapshot and change.key.startswith((PREFIX + b"0c", PREFIX + b"1c"))
    ]
    part, gone = random.choice(shown)
    _set_changes(part, [each for each in _changes(part) if each.key != gone.key])


def deliver_conflicting_value(random: Random, history: History) -> None:
    """Two streams deliver different values at one revision."""
    part, change = _part(random, history)
    _set_changes(part, [replace(e, value=b"else") if e == change else e for e in _changes(part)])


def replace_an_older_record(random: Random, history: History) -> None:
    """A change reports a previous record that had already been replaced."""
    by_key: dict[bytes, list[RecordedChange]] = {}
    for each in history.operations:
        for change in _changes(each) if each.stream and each.stream.after else ():
            by_key.setdefault(change.key, []).append(change)
    of_key = random.choice(
        [each for each in by_key.values() if len({c.revision for c in each}) > 2]
    )
    of_key.sort(key=lambda each: each.revision)
    first, last = of_key[0], of_key[-1]
    previous = (first.revision, first.value or b"")
    for part in [each for each in history.operations if each.stream]:
        _set_changes(
            part,
            [replace(e, previous=previous) if e == last else e for e in _changes(part)],
        )


PLANTS: dict[str, Plant] = {
    "missed put": miss_a(PUT),
    "missed delete": miss_a(DELETE),
    "missed expiry": miss_a(EXPIRY),
    "lost delete": lose_a_delete,
    "given twice": deliver_twice,
    "out of order": deliver_out_of_order,
    "first position": begin_at_the_first_position,
    "made up": make_up,
    "written twice": write_twice,
    "progress ahead": run_ahead,
    "snapshot lacks a key": lack_a_key,
    "two truths": deliver_conflicting_value,
    "older previous record": replace_an_older_record,
}
