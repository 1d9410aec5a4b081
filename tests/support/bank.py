"""A bank workload whose balances have a constant sum, and whose states are all distinguishable."""

import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import count
from random import Random

from kvstore import Client, Compare, Increment, KVStoreError, Put

ACCOUNTS = [b"account/%d" % number for number in range(32)]
TELLERS = [b"teller/%d" % number for number in range(3)]
"""Each key counts the transfers of one thread, whose sequence follows from the key's name."""
OPENING_BALANCE = 1000


def transfers_of(teller: bytes) -> Iterator[tuple[bytes, bytes, int]]:
    random = Random(teller)
    while True:
        source, target = random.sample(ACCOUNTS, 2)
        yield source, target, random.randint(1, 100)


def state_after(done: Mapping[bytes, int]) -> dict[bytes, bytes]:
    """Returns all keys of the bank once each teller has done that many transfers."""
    balances = dict.fromkeys(ACCOUNTS, OPENING_BALANCE)
    for teller, number in done.items():
        for _, (source, target, amount) in zip(range(number), transfers_of(teller), strict=False):
            balances[source] -= amount
            balances[target] += amount
    return {key: b"%d" % number for key, number in {**balances, **done}.items()}


def check(found: Mapping[bytes, bytes], at_least: Mapping[bytes, int]) -> None:
    """Asserts that `found` is a state of the bank, and not older than `at_least`."""
    done = {teller: int(found[teller]) for teller in TELLERS}
    assert found == state_after(done)
    assert all(done[teller] >= at_least[teller] for teller in TELLERS)


@contextmanager
def running_bank(kv: Client) -> Iterator[dict[bytes, int]]:
    """Runs transfers in threads. Yields the live number of each teller's acknowledged transfers."""
    done, stop = dict.fromkeys(TELLERS, 0), threading.Event()
    kv.put_many(dict(state_after(done)))

    def work(teller: bytes) -> None:
        for number, (source, target, amount) in zip(count(), transfers_of(teller), strict=False):
            # The comparison makes it safe to repeat a transfer whose outcome is unknown.
            is_next = [Compare.value(teller, "==", b"%d" % number)]
            move = [Increment(source, -amount), Increment(target, amount)]
            while done[teller] == number:
                if stop.wait(0.005):
                    return
                try:
                    kv.transaction(is_next, [*move, Put(teller, b"%d" % (number + 1))])
                except KVStoreError:
                    continue
                done[teller] += 1

    threads = [threading.Thread(target=work, args=(teller,)) for teller in TELLERS]
    for thread in threads:
        thread.start()
    try:
        yield done
    finally:
        stop.set()
        for thread in threads:
            thread.join()
