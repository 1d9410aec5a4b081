"""Transaction histories: parsed from rows or generated serially, and a brute-force checker."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import permutations
from random import Random

from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.lists import elements_of
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, TxnStep
from kvstore.proof.judge.serializability.transactions import judge_transactions

SIGNS = {"+": OpKind.APPEND, ":": OpKind.PUT, "=": OpKind.GET}


def transaction(row: str) -> Operation:
    """Builds a transaction from a row such as `0-9 x+1 r:2 x=1;3 r=`.

    The row gives the times, an append, a put, and reads of a list and of an absent key. `3-?` has
    an unknown outcome, and `3-4!` failed.
    """
    times, *steps = row.split()
    invoked, returned = times.split("-")
    ending = {"?": OpOutcome.UNKNOWN, "!": OpOutcome.FAIL}.get(returned[-1], OpOutcome.OK)
    end_ns = None if ending is OpOutcome.UNKNOWN else int(returned.rstrip("!"))
    return Operation(
        *(1, OpKind.TXN, b"", int(invoked), ending, end_ns), steps=[_step(step) for step in steps]
    )


def _step(text: str) -> TxnStep:
    (sign,) = SIGNS.keys() & set(text)
    key, value = text.encode().split(sign.encode())
    return TxnStep(SIGNS[sign], key, value or None)


def judged(*rows: str) -> list[Finding]:
    return judge_transactions([transaction(row) for row in rows])


def name_of(finding: Finding) -> str:
    """Returns the name of the anomaly, such as `G0`, without its description."""
    return finding.detail.partition(":")[0].partition(" (")[0]


@dataclass(frozen=True)
class TxnHistoryConfig:
    """The parameters of a generated history."""

    transactions: int = 200
    keys: int = 4
    """The number of keys per kind: lists start with `l`, and registers with `r`."""
    steps_max: int = 5
    reads: float = 0.5
    lists: float = 0.5
    """The share of steps with lists."""
    overlap: int = 4
    """Roughly how many transactions are in flight at once."""
    unknown: float = 0.05
    failed: float = 0.05


State = dict[bytes, bytes]


def serial_history(random: Random, load: TxnHistoryConfig) -> list[Operation]:
    """Runs transactions serially, each at some moment between its invocation and its return."""
    state: State = {}
    history = []
    for number in range(load.transactions):
        moment = 10 * number + 10 * load.overlap
        begin, end = (random.randrange(1, 10 * load.overlap) for _ in range(2))
        roll = random.random()
        ending = OpOutcome.OK
        if roll < load.unknown + load.failed:
            ending = OpOutcome.UNKNOWN if roll < load.unknown else OpOutcome.FAIL
        after = dict(state)
        steps = [_draw(random, load, after, number, place) for place in range(_steps(random, load))]
        if ending is OpOutcome.OK or (ending is OpOutcome.UNKNOWN and random.random() < 0.5):
            state = after
        returned = None if ending is OpOutcome.UNKNOWN else moment + end
        history.append(
            Operation(number, OpKind.TXN, b"", moment - begin, ending, returned, steps=steps)
        )
    random.shuffle(history)
    return history


def _steps(random: Random, load: TxnHistoryConfig) -> int:
    return random.randint(1, load.steps_max)


def _draw(random: Random, load: TxnHistoryConfig, state: State, number: int, place: int) -> TxnStep:
    is_list = random.random() < load.lists
    key = b"%c%d" % (b"l" if is_list else b"r", random.randrange(load.keys))
    if random.random() < load.reads:
        return TxnStep(OpKind.GET, key, state.get(key))
    value = b"%d.%d" % (number, place)
    state[key] = b";".join([*elements_of(state.get(key)), value]) if is_list else value
    return TxnStep(OpKind.APPEND if is_list else OpKind.PUT, key, value)


def swap_reads(random: Random, history: list[Operation]) -> bool:
    """Swaps the values that two transactions read from a key. Returns False if no two differ."""
    reads = [
        (number, place, step)
        for number, each in enumerate(history)
        if each.is_ok
        for place, step in enumerate(each.steps or ())
        if step.op is OpKind.GET
    ]
    random.shuffle(reads)
    for number, place, step in reads:
        for other, other_place, other_step in reads:
            if other != number and other_step.key == step.key and other_step.value != step.value:
                _replace(history, number, place, other_step.value)
                _replace(history, other, other_place, step.value)
                return True
    return False


def _replace(history: list[Operation], number: int, place: int, value: bytes | None) -> None:
    steps = list(history[number].steps or ())
    steps[place] = replace(steps[place], value=value)
    history[number] = replace(history[number], steps=steps)


def is_strictly_serializable(history: Sequence[Operation]) -> bool:
    """Whether some order of these few transactions explains every read and respects real time.

    A transaction of unknown outcome may take any position, or be left out.
    """
    certain = [each for each in history if each.is_ok]
    open_ones = [each for each in history if each.outcome is OpOutcome.UNKNOWN]
    for chosen in range(1 << len(open_ones)):
        those = [each for place, each in enumerate(open_ones) if chosen >> place & 1]
        if any(_is_valid(order) for order in permutations([*certain, *those])):
            return True
    return False


def _is_valid(order: Sequence[Operation]) -> bool:
    state: State = {}
    latest_begin = -1
    for each in order:
        if each.returned_ns is not None and each.returned_ns < latest_begin:
            return False
        latest_begin = max(latest_begin, each.invoked_ns)
        for step in each.steps or ():
            if step.op is OpKind.GET:
                if state.get(step.key) != step.value:
                    return False
            elif step.op is OpKind.PUT:
                state[step.key] = step.value or b""
            else:
                state[step.key] = b";".join([*elements_of(state.get(step.key)), step.value or b""])
    return True
