"""When a home may forget how a transaction ended, and when nodes abort one."""

from __future__ import annotations

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from kvstore.codec.steps import HOLD_MS_MAX, Fate, FateKind, Prepare
from kvstore.codec.transaction import Operations, Transaction
from kvstore.control import intent_resolver as open_transactions
from kvstore.control.intent_resolver import OpenTransactions
from kvstore.errors import Unavailable
from kvstore.storage.state.intents import Hold, claims_of

FATE = Fate(FateKind.COMMITTED, 9, 2, [4, 7], [b"a", b"b"])
HELD = FateKind.HELD


@pytest.mark.parametrize(
    ("there", "is_unneeded"),
    [
        ({}, True),
        ({b"a": Fate(HELD, 4)}, False),
        ({b"b": Fate(HELD, 7)}, False),
        ({b"b": Fate(HELD, 8)}, True),  # a late step made it, and the fate says nothing of it
        ({b"b": Unavailable("no leader")}, False),
    ],
)
async def test_a_fate_is_kept_while_a_hold_waits_for_it(
    there: dict[bytes, Fate | Exception], is_unneeded: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fates_of(_client: Any, key: bytes, names: Sequence[bytes], _time_s: float) -> Any:
        found = there.get(key)
        if isinstance(found, Exception):
            raise found
        return [found for _ in names]

    monkeypatch.setattr(open_transactions, "fates_of", fates_of)
    keeper: Any = OpenTransactions.__new__(OpenTransactions)
    keeper._client = None
    assert await keeper._is_unneeded(b"T" * 16, FATE) is is_unneeded


@pytest.mark.parametrize(("age_ms", "aborts"), [(HOLD_MS_MAX - 1, []), (HOLD_MS_MAX, [b"T" * 16])])
async def test_a_transaction_is_aborted_in_time_whatever_it_asks_for(
    age_ms: int, aborts: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    aborted = []

    async def fates_of(*_: Any) -> list[None]:
        return [None]

    async def abort(_client: Any, _home: bytes, name: bytes, _time_s: float) -> None:
        aborted.append(name)

    monkeypatch.setattr(open_transactions, "fates_of", fates_of)
    monkeypatch.setattr(open_transactions, "abort", abort)
    keeper: Any = OpenTransactions.__new__(OpenTransactions)
    keeper._client, keeper._host = None, SimpleNamespace(clock_ms=lambda _replica: age_ms)
    part = Transaction([], Operations(), Operations())
    hold = Hold(1, 0, Prepare(b"T" * 16, 3_600_000, b"home", part), claims_of(part))
    await keeper._ask_home(SimpleNamespace(is_leader=True), hold)
    assert aborted == aborts
