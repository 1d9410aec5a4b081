"""Synthetic histories of counters, lists and sets: valid ones, and planted violations.

As in register histories, each operation takes effect at one moment between invocation and return. A
planted violation is invalid by construction, independently of the judge.
"""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import SEPARATOR, Operation, OpKind, OpOutcome


@dataclass(frozen=True)
class ObjectHistoryConfig:
    """The parameters of a generated history."""

    operations: int = 2000
    keys: int = 5
    clients: int = 10
    unknown: float = 0.03
    failed: float = 0.03
    reads: float = 0.3


Times = tuple[int, int, int, int]
"""Effect, client, invoked, returned."""


def _schedule(random: Random, shape: ObjectHistoryConfig) -> list[Times]:
    free_at = [random.randrange(1000) for _ in range(shape.clients)]
    times = []
    for _ in range(shape.operations):
        client = min(range(shape.clients), key=free_at.__getitem__)
        invoked_ns = free_at[client]
        duration_ns = random.randrange(1, 1000)
        effect_ns = invoked_ns + random.randrange(duration_ns + 1)
        times.append((effect_ns, client, invoked_ns, invoked_ns + duration_ns))
        free_at[client] += duration_ns + random.randrange(1, 200)
    return sorted(times)


def _draw_outcome(
    random: Random, shape: ObjectHistoryConfig, returned_ns: int
) -> tuple[OpOutcome, int | None, bool]:
    """Draws the outcome of a write, its return time, and whether it takes effect."""
    roll = random.random()
    if roll < shape.failed:
        return OpOutcome.FAIL, returned_ns, False
    if roll < shape.failed + shape.unknown:
        return OpOutcome.UNKNOWN, None, random.random() < 0.5
    return OpOutcome.OK, returned_ns, True


def good_counters(random: Random, shape: ObjectHistoryConfig) -> History:
    """Returns a valid history of counters that only increase."""
    held: dict[bytes, int] = {}
    history = History()
    for _effect_ns, client, invoked_ns, returned_ns in _schedule(random, shape):
        key = b"c%d" % random.randrange(shape.keys)
        if random.random() < shape.reads:
            output = b"%d" % held.get(key, 0)
            history.add(
                Operation(
                    *(client, OpKind.GET, key, invoked_ns, OpOutcome.OK, returned_ns), output=output
                )
            )
            continue
        ending, end_ns, happens = _draw_outcome(random, shape, returned_ns)
        amount = random.randrange(1, 9)
        if happens:
            held[key] = held.get(key, 0) + amount
        history.add(
            Operation(
                *(client, OpKind.INCREMENT, key, invoked_ns, ending, end_ns), input=b"%d" % amount
            )
        )
    return history


def good_lists(random: Random, shape: ObjectHistoryConfig) -> History:
    """Returns a valid history of append-only lists."""
    held: dict[bytes, list[bytes]] = {}
    history = History()
    for number, (_effect_ns, client, invoked_ns, returned_ns) in enumerate(
        _schedule(random, shape)
    ):
        key = b"l%d" % random.randrange(shape.keys)
        if random.random() < shape.reads:
            output = SEPARATOR.join(held.get(key, [])) or None
            history.add(
                Operation(
                    *(client, OpKind.GET, key, invoked_ns, OpOutcome.OK, returned_ns), output=output
                )
            )
            continue
        ending, end_ns, happens = _draw_outcome(random, shape, returned_ns)
        element = b"%d" % number
        if happens:
            held.setdefault(key, []).append(element)
        history.add(
            Operation(*(client, OpKind.APPEND, key, invoked_ns, ending, end_ns), input=element)
        )
    return history


def good_sets(random: Random, shape: ObjectHistoryConfig) -> History:
    """Returns a valid history of sets with adds and removes."""
    held: dict[bytes, set[bytes]] = {}
    history = History()
    for number, (_effect_ns, client, invoked_ns, returned_ns) in enumerate(
        _schedule(random, shape)
    ):
        key = b"s%d" % random.randrange(shape.keys)
        members = held.setdefault(key, set())
        roll = random.random()
        if roll < shape.reads:
            outputs = tuple(sorted(members))
            history.add(
                Operation(
                    *(client, OpKind.MEMBERS, key, invoked_ns, OpOutcome.OK, returned_ns),
                    outputs=outputs,
                )
            )
            continue
        ending, end_ns, happens = _draw_outcome(random, shape, returned_ns)
        is_removal = roll > 0.85 and bool(members)
        element = random.choice(sorted(members)) if is_removal else b"%d" % number
        if happens and is_removal:
            members.discard(element)
        elif happens:
            members.add(element)
        kind = OpKind.REMOVE if is_removal else OpKind.ADD
        history.add(Operation(*(client, kind, key, invoked_ns, ending, end_ns), input=element))
    return history


# Planted violations

Plant = Callable[[Random, History], None]


def _last_read(random: Random, history: History, kind: OpKind) -> Operation:
    """Picks one of the last reads, so that many writes precede it."""
    reads = [e for e in history.operations if e.op is kind and (e.output or e.outputs)]
    return random.choice(reads[-20:])


def _done_before(history: History, read: Operation, kind: OpKind) -> list[Operation]:
    return [
        each
        for each in history.operations
        if each.key == read.key
        and each.op is kind
        and each.is_ok
        and (each.returned_ns or 0) < read.invoked_ns
    ]


def lose_an_increment(random: Random, history: History) -> None:
    """A read returns less than the sum of the increments acknowledged before it."""
    read = _last_read(random, history, OpKind.GET)
    done = _done_before(history, read, OpKind.INCREMENT)
    read.output = b"%d" % (sum(int(each.input or b"0") for each in done) - 1)


def count_twice(random: Random, history: History) -> None:
    """A read returns more than the sum of all increments."""
    read = _last_read(random, history, OpKind.GET)
    every = [e for e in history.operations if e.key == read.key and e.op is OpKind.INCREMENT]
    read.output = b"%d" % (sum(int(each.input or b"0") for each in every) + 1)


def lose_an_append(random: Random, history: History) -> None:
    """A read lacks an element whose append had been acknowledged."""
    read = _last_read(random, history, OpKind.GET)
    gone = random.choice(_done_before(history, read, OpKind.APPEND)).input
    left = [each for each in (read.output or b"").split(SEPARATOR) if each != gone]
    read.output = SEPARATOR.join(left)


def append_twice(random: Random, history: History) -> None:
    """A read has an element twice."""
    read = _last_read(random, history, OpKind.GET)
    elements = (read.output or b"").split(SEPARATOR)
    read.output = SEPARATOR.join([*elements, random.choice(elements)])


def fork_a_list(random: Random, history: History) -> None:
    """Two reads have the same elements in different orders."""
    read = _last_read(random, history, OpKind.GET)
    elements = (read.output or b"").split(SEPARATOR)
    read.output = SEPARATOR.join([*elements[:-2], elements[-1], elements[-2]])


def lose_an_element(random: Random, history: History) -> None:
    """A read lacks an element that was added before, and that nobody removes."""
    read = _last_read(random, history, OpKind.MEMBERS)
    removed = {each.input for each in history.operations if each.op is OpKind.REMOVE}
    added = [e.input for e in _done_before(history, read, OpKind.ADD) if e.input not in removed]
    gone = random.choice(added)
    read.outputs = tuple([each for each in read.outputs or () if each != gone])


def resurrect_an_element(random: Random, history: History) -> None:
    """A read has an element whose removal had been acknowledged."""
    read = _last_read(random, history, OpKind.MEMBERS)
    gone = random.choice(_done_before(history, read, OpKind.REMOVE)).input or b""
    read.outputs = (*[each for each in read.outputs or () if each != gone], gone)


def double_an_element(random: Random, history: History) -> None:
    """A read has an element twice."""
    read = _last_read(random, history, OpKind.MEMBERS)
    read.outputs = (*(read.outputs or ()), random.choice(read.outputs or ()))


Good = Callable[[Random, ObjectHistoryConfig], History]

OBJECTS: dict[str, tuple[Good, dict[str, Plant]]] = {
    "counters": (
        good_counters,
        {"lost increment": lose_an_increment, "counted twice": count_twice},
    ),
    "lists": (
        good_lists,
        {"lost append": lose_an_append, "appended twice": append_twice, "fork": fork_a_list},
    ),
    "sets": (
        good_sets,
        {
            "lost element": lose_an_element,
            "resurrected element": resurrect_an_element,
            "doubled element": double_an_element,
        },
    ),
}
