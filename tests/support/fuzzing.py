"""Helpers for fuzzers: corruption of valid inputs, and a loop over cases that a seed reproduces."""

import argparse
import itertools
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from random import Random

Case = Callable[[Random], str]
"""Runs one random input, and returns its outcome. Raises if the code under test misbehaves."""

_NUMBERS = tuple(each.to_bytes(4, "little") for each in (0, 1, 255, 1 << 16, 1 << 31, 2**32 - 1))


def damaged(random: Random, valid: bytes, words: Sequence[bytes] = _NUMBERS) -> bytes:
    """Returns `valid` with up to four random changes, some of which insert one of `words`."""
    data = bytearray(valid)
    for _ in range(random.choice((0, 1, 1, 1, 2, 4))):
        at, other = random.randint(0, len(data)), random.randint(0, len(data))
        word = random.choice(words)
        match random.randrange(7):
            case 0:
                data[at : at + 1] = random.randbytes(1)
            case 1:
                data[at : at + 1] = bytes([random.randrange(16)])
            case 2:
                data[at:at] = word
            case 3:
                data[at : at + len(word)] = word
            case 4:
                del data[at : at + random.randint(1, 12)]
            case 5:
                data[at:at] = data[other : other + 30]
            case _:
                del data[at:]
    return bytes(data)


def run(case: Case, seeds: Iterable[int]) -> Counter[str]:
    """Runs a case for each seed, and counts the outcomes."""
    outcomes: Counter[str] = Counter()
    for seed in seeds:
        try:
            outcomes[case(Random(seed))] += 1
        except Exception as problem:
            problem.add_note(f"to repeat this case: --seed {seed}")
            raise
    return outcomes


def main(case: Case) -> None:
    """The command line of a fuzzer."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--seed", type=int, default=Random().randrange(1 << 48), help="the first")
    options = parser.parse_args()
    end_s = time.monotonic() + options.seconds
    seeds = itertools.takewhile(lambda _: time.monotonic() < end_s, itertools.count(options.seed))
    outcomes = run(case, seeds)
    for outcome, times in outcomes.most_common(40):
        sys.stdout.write(f"{times:9}  {outcome}\n")
    sys.stdout.write(f"{outcomes.total()} cases from seed {options.seed} on; none failed\n")
