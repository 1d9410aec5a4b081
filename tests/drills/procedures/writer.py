"""A program that writes all the time, in a thread, and records what was acknowledged."""

import threading
import time
from itertools import count

from kvstore import Client, KVStoreError, Put
from tests.drills.commands import TIMEOUT_S
from tests.drills.ledger import Ledger
from tests.support.waiting import block_until

_PAUSE_S = 0.2


class Writer:
    """Writes two new keys in each transaction. Repeats a write whose call has failed."""

    def __init__(self, kv: Client) -> None:
        self.ledger = Ledger()
        self.failures: list[KVStoreError] = []
        self._kv = kv
        self._is_stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def wait_for_writes(self, writes: int = 3) -> None:
        goal = len(self.ledger.entries) + writes
        block_until(lambda: len(self.ledger.entries) >= goal, "writes go on", within_s=TIMEOUT_S)

    def close(self) -> None:
        self._is_stopped.set()
        self._thread.join()
        self._kv.close()

    def _run(self) -> None:
        numbers = count()
        number = next(numbers)
        while not self._is_stopped.wait(_PAUSE_S):
            began_s = time.time()
            changes = {f"app/{side}/{number}": b"%d" % number for side in "ab"}
            try:
                self._kv.transaction(then=[Put(key, value) for key, value in changes.items()])
            except KVStoreError as problem:
                self.failures.append(problem)
            else:
                self.ledger.record(began_s, changes)
                number = next(numbers)
