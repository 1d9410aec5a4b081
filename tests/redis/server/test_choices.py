"""The choice between waiting and an error, for every error of the client."""

import pytest

import kvstore
from kvstore import BatchFailed, KVStoreError, RefusedByProxy, Unavailable
from kvstore.gateways.redis.server.failures import CHOICES, Choice
from tests.redis.memory import MemoryClient
from tests.redis.server.conftest import Peer

CURED_BY_WAITING = {
    "ClientClosed",
    "DeadlineExceeded",
    "ResourceExhausted",
    "TransactionConflict",
    "Unavailable",
}
EXPORTED = (getattr(kvstore, name) for name in kvstore.__all__ if name != "LocalCluster")
ERRORS = [each for each in EXPORTED if isinstance(each, type) and issubclass(each, KVStoreError)]


def test_the_table_has_every_error_of_the_client() -> None:
    assert set(ERRORS) == CHOICES.keys(), "give a new error its row in CHOICES"
    assert {each.__name__ for each in CHOICES if CHOICES[each] is Choice.WAIT} == CURED_BY_WAITING


@pytest.mark.parametrize("error", ERRORS)
@pytest.mark.parametrize("command", ["SET a 1", "MSET a 1 b 2", "BLMOVE list other LEFT LEFT 0"])
async def test_a_command_waits_or_fails_as_the_table_says(
    peer: Peer, kv: MemoryClient, command: str, error: type[KVStoreError]
) -> None:
    await peer("RPUSH list a")
    kv.failures = [error("the reason") for _ in range(3)]
    reply = await peer(command)
    if CHOICES[error] is Choice.WAIT:
        assert reply in ("OK", b"a")
    else:
        assert reply.startswith(f"-{CHOICES[error].name} ")
        assert reply.endswith("the reason")


async def test_a_proxy_refuses_only_the_command_of_a_pipeline_that_is_too_large(
    peer: Peer, kv: MemoryClient
) -> None:
    kv.failures = [RefusedByProxy("413"), RefusedByProxy("413")]  # both commands, then the first
    assert await peer.pipeline("SET a large", "SET b small") == ["-ERR 413", "OK"]


async def test_a_large_write_waits_if_an_outage_interrupts_its_pages(
    peer: Peer, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    has_failed = False

    async def fail_once(items: dict[bytes, bytes]) -> None:
        nonlocal has_failed
        has_failed = True
        monkeypatch.undo()
        raise BatchFailed("some keys failed", {}, dict.fromkeys(items, Unavailable("no leader")))

    monkeypatch.setattr(kv, "put_many", fail_once)
    assert await peer("RPUSH list", *[bytes(3000)] * 2000) == 2000
    assert has_failed
