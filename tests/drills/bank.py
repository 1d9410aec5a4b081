"""Accounts in all partitions, whose sum no transfer changes."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from random import Random

from kvstore import Client, KVStoreError, Transaction
from tests.drills.commands import TIMEOUT_S, Shell
from tests.drills.site import Site
from tests.support.waiting import block_until

_ACCOUNTS = [f"bank/{number}" for number in range(24)]
_BALANCE = 1000
TOTAL = _BALANCE * len(_ACCOUNTS)
_TELLERS = 4


class Bank:
    """Makes transfers in several threads, so that a disaster can strike in the middle of them.

    The outcome of such a transfer is unknown, so only the sum can be judged, and not by a ledger.
    """

    def __init__(self, shell: Shell, random: Random) -> None:
        self._shell = shell
        self._random = random

    def open(self, site: Site) -> None:
        with self._client(site) as kv:
            kv.put_many(dict.fromkeys(_ACCOUNTS, str(_BALANCE)))

    def total(self, site: Site, user: str = "app") -> int:
        with self._client(site, user) as kv:
            return sum(map(int, kv.get_many(_ACCOUNTS).values()))

    @contextmanager
    def transferring(self, site: Site) -> Iterator[None]:
        """Makes transfers from before the block until its end, when it abandons the last ones."""
        is_over, done = threading.Event(), []

        def serve(kv: Client, random: Random) -> None:
            while not is_over.is_set():
                with suppress(KVStoreError):
                    kv.run(partial(_transfer, *random.sample(_ACCOUNTS, 2), random.randint(1, 99)))
                    done.append(True)

        with ThreadPoolExecutor(_TELLERS) as pool, self._client(site) as kv:
            tellers = [
                pool.submit(serve, kv, Random(self._random.random())) for _ in range(_TELLERS)
            ]
            try:
                block_until(lambda: len(done) >= _TELLERS, "transfers succeed", within_s=TIMEOUT_S)
                yield
            finally:
                is_over.set()
        for teller in tellers:
            teller.result()

    def _client(self, site: Site, user: str = "app") -> Client:
        token = (self._shell.folder / f"{user}.token").read_text().strip()
        return Client(site.endpoints, tls=site.tls, token=token, timeout_s=TIMEOUT_S)


def _transfer(source: str, target: str, amount: int, txn: Transaction) -> None:
    for account, change in ((source, -amount), (target, amount)):
        txn.put(account, str(int(txn.get(account) or 0) + change))
