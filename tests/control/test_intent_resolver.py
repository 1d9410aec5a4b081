"""When a primary partition may forget a transaction status, and when nodes abort a transaction."""

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from kvstore.codec.steps import INTENT_MS_MAX, Prepare, TxnStatus, TxnStatusKind
from kvstore.codec.transaction import Operations, PartitionTransaction
from kvstore.errors import Unavailable
from kvstore.server.control import intent_resolver as open_transactions
from kvstore.server.control.intent_resolver import IntentResolver
from kvstore.server.storage.state.intents import Intent, claims_of

TXN_STATUS = TxnStatus(TxnStatusKind.COMMITTED, 9, 2, [4, 7], [b"a", b"b"])
HELD = TxnStatusKind.HELD


@pytest.mark.parametrize(
    ("there", "is_unneeded"),
    [
        ({}, True),
        ({b"a": TxnStatus(HELD, 4)}, False),
        ({b"b": TxnStatus(HELD, 7)}, False),
        ({b"b": TxnStatus(HELD, 8)}, True),  # from a late step, which the status does not cover
        ({b"b": Unavailable("no leader")}, False),
    ],
)
async def test_a_txn_status_is_kept_while_an_intent_waits_for_it(
    there: dict[bytes, TxnStatus | Exception], is_unneeded: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def txn_statuses_of(
        _client: Any, key: bytes, names: Sequence[bytes], _time_s: float
    ) -> Any:
        found = there.get(key)
        if isinstance(found, Exception):
            raise found
        return [found for _ in names]

    monkeypatch.setattr(open_transactions, "txn_statuses_of", txn_statuses_of)
    resolver: Any = IntentResolver.__new__(IntentResolver)
    resolver._client = None
    assert await resolver._is_unneeded(b"T" * 16, TXN_STATUS) is is_unneeded


@pytest.mark.parametrize(
    ("age_ms", "aborts"), [(INTENT_MS_MAX - 1, []), (INTENT_MS_MAX, [b"T" * 16])]
)
async def test_a_transaction_is_aborted_at_the_intent_age_limit_despite_a_longer_timeout(
    age_ms: int, aborts: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    aborted = []

    async def txn_statuses_of(*_: Any) -> list[None]:
        return [None]

    async def abort(_client: Any, _primary: bytes, name: bytes, _time_s: float, **_: Any) -> None:
        aborted.append(name)

    monkeypatch.setattr(open_transactions, "txn_statuses_of", txn_statuses_of)
    monkeypatch.setattr(open_transactions, "abort", abort)
    resolver: Any = IntentResolver.__new__(IntentResolver)
    resolver._client = None
    resolver._host = SimpleNamespace(clock_ms=lambda _: age_ms, meta=SimpleNamespace(map=None))
    part = PartitionTransaction([], Operations(), Operations())
    intent = Intent(1, 0, Prepare(b"T" * 16, 3_600_000, b"home", part), claims_of(part))
    replica = SimpleNamespace(is_leader=True, state=None)
    await resolver._check_and_resolve(replica, intent, is_read=False)
    assert aborted == aborts
