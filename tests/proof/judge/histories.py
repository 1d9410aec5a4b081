"""Synthetic histories of registers: valid ones, and planted violations.

A valid history comes from a register that is atomic by construction: each operation takes effect at
one moment between its invocation and its return. A planted violation is evident without a judge:
some operations follow each other without overlap, and the last one reads a value that the others
cannot have left.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from random import Random

from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome

REGISTER = (OpKind.GET, OpKind.GET, OpKind.PUT, OpKind.PUT, OpKind.DELETE, OpKind.CAS)


@dataclass(frozen=True)
class RegisterHistoryConfig:
    """The parameters of a generated history."""

    operations: int = 2000
    keys: int = 1
    clients: int = 20
    kinds: tuple[OpKind, ...] = REGISTER
    unique_values: bool = True
    unknown: float = 0.03
    """The share of operations with an unknown outcome."""
    failed: float = 0.03
    duration_ns_max: int = 1000
    pause_ns_max: int = 200


def good_history(random: Random, shape: RegisterHistoryConfig) -> History:
    """Returns a history of atomic registers with random delays, sorted by invocation time."""
    registers: dict[bytes, bytes | None] = {}
    history = History()
    for effect_ns, client, invoked_ns, returned_ns in _schedule(random, shape):
        key = b"k%d" % random.randrange(shape.keys)
        operation = _draw_operation(random, shape, registers, key, effect_ns)
        operation = replace(operation, client=client, invoked_ns=invoked_ns)
        history.add(_take_effect(random, shape, registers, operation, returned_ns))
    history.operations.sort(key=lambda each: each.invoked_ns)
    return history


def _schedule(random: Random, shape: RegisterHistoryConfig) -> list[tuple[int, int, int, int]]:
    """(effect, client, invoked, returned) of each operation, in the order of their effects."""
    free_at = [random.randrange(shape.duration_ns_max) for _ in range(shape.clients)]
    times = []
    for _ in range(shape.operations):
        client = min(range(shape.clients), key=free_at.__getitem__)
        invoked_ns = free_at[client]
        duration_ns = random.randrange(1, shape.duration_ns_max)
        effect_ns = invoked_ns + random.randrange(duration_ns + 1)
        times.append((effect_ns, client, invoked_ns, invoked_ns + duration_ns))
        free_at[client] += duration_ns + random.randrange(1, shape.pause_ns_max)
    return sorted(times)


def _draw_operation(
    random: Random,
    shape: RegisterHistoryConfig,
    registers: dict[bytes, bytes | None],
    key: bytes,
    effect_ns: int,
) -> Operation:
    """Draws an operation that has no outcome yet."""
    kind = random.choice(shape.kinds)
    value = b"%d/%d" % (effect_ns, random.getrandbits(40))
    if not shape.unique_values:
        value = b"%d" % random.randrange(4)
    expected: bytes | None = None
    if kind is OpKind.CAS:
        wrong = value if shape.unique_values else b"%d" % random.randrange(4)
        expected = registers.get(key) if random.random() < 0.6 else wrong
    written = value if kind in (OpKind.PUT, OpKind.CAS) else None
    return Operation(0, kind, key, 0, OpOutcome.UNKNOWN, input=written, expected=expected)


def _take_effect(
    random: Random,
    shape: RegisterHistoryConfig,
    registers: dict[bytes, bytes | None],
    operation: Operation,
    returned_ns: int,
) -> Operation:
    roll = random.random()
    if roll < shape.failed:
        return replace(operation, outcome=OpOutcome.FAIL, returned_ns=returned_ns)
    is_unknown = roll < shape.failed + shape.unknown
    before = registers.get(operation.key)
    applies = operation.op in (OpKind.PUT, OpKind.DELETE) or (
        operation.op is OpKind.CAS and operation.expected == before
    )
    if applies and not (is_unknown and random.random() < 0.5):
        registers[operation.key] = operation.input
    if is_unknown:
        return operation
    applied: bool | None = None
    if operation.op is OpKind.CAS:
        applied = applies
    elif operation.op is OpKind.DELETE:
        applied = random.choice([None, before is not None])
    return replace(
        operation,
        outcome=OpOutcome.OK,
        returned_ns=returned_ns,
        output=before if operation.op is OpKind.GET else None,
        applied=applied,
    )


# Planted violations

Plant = Callable[[Random, History], bool]
"""Changes results to make a history with unique values invalid. Returns False if it cannot."""


def _of_some_key(random: Random, history: History) -> list[Operation]:
    return random.choice(list(history.by_key().values()))


def _is_put(operation: Operation) -> bool:
    return operation.is_ok and operation.op is OpKind.PUT


def _is_get(operation: Operation) -> bool:
    return operation.is_ok and operation.op is OpKind.GET


def _after(operations: list[Operation], first: Operation) -> Iterator[Operation]:
    """Returns the operations that began after `first` had ended."""
    assert first.returned_ns is not None
    end_ns = first.returned_ns
    return (each for each in operations if each.invoked_ns > end_ns)


def _first(operations: Iterator[Operation], is_wanted: Callable[[Operation], bool]) -> Operation:
    """Returns the first wanted operation. Raises StopIteration if there is none."""
    return next(each for each in operations if is_wanted(each))


def plant_stale_read(random: Random, history: History) -> bool:
    """put a; put b; get → a."""
    operations = _of_some_key(random, history)
    old = _random_put(random, operations)
    new = _first(_after(operations, old), _is_put)
    read = random.choice([each for each in _after(operations, new) if _is_get(each)])
    read.output = old.input
    return True


def plant_lost_write(random: Random, history: History) -> bool:
    """put a; put b; every get until another write begins → a."""
    operations = _of_some_key(random, history)
    old = _random_put(random, operations)
    lost = _first(_after(operations, old), _is_put)
    changed = False
    for each in _after(operations, lost):
        if _is_get(each):
            each.output = old.input
            changed = True
        elif changed:
            break
    return changed


def plant_duplicate(random: Random, history: History) -> bool:
    """put a; put b; get → b; get → a, as if a retry had applied the first again."""
    operations = _of_some_key(random, history)
    twice = _random_put(random, operations)
    between = _first(_after(operations, twice), _is_put)
    sees = _first(_after(operations, between), _is_get)
    sees.output = between.input
    _first(_after(operations, sees), _is_get).output = twice.input
    return True


def plant_resurrected_delete(random: Random, history: History) -> bool:
    """put a; delete; get → a."""
    operations = _of_some_key(random, history)
    put = _random_put(random, operations)
    delete = _first(_after(operations, put), lambda each: each.is_ok and each.op is OpKind.DELETE)
    _first(_after(operations, delete), _is_get).output = put.input
    return True


def plant_split_brain(random: Random, history: History) -> bool:
    """get → a; get → b; get → a: two halves, each with a state of its own."""
    operations = _of_some_key(random, history)
    of_one_half = _random_put(random, operations)
    of_the_other = _first(_after(operations, of_one_half), _is_put)
    read = of_the_other
    for value in (of_one_half.input, of_the_other.input, of_one_half.input):
        read = _first(_after(operations, read), _is_get)
        read.output = value
    return True


def _random_put(random: Random, operations: list[Operation]) -> Operation:
    return random.choice([each for each in operations if _is_put(each)])


PLANTS: dict[str, Plant] = {
    "stale read": plant_stale_read,
    "lost write": plant_lost_write,
    "duplicate": plant_duplicate,
    "resurrected delete": plant_resurrected_delete,
    "split brain": plant_split_brain,
}


def bad_history(random: Random, shape: RegisterHistoryConfig, plant: Plant) -> History:
    """A good history with one violation planted in it; `shape` has unique values."""
    history = good_history(random, shape)
    for _ in range(100):
        try:
            if plant(random, history):
                return history
        except StopIteration, IndexError:
            continue  # too near the end, or no such operations on that key
    raise AssertionError("no place for a violation")
