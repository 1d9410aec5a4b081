"""Under trio, AsyncClient says what to use instead, and that advice works."""

import pytest
import trio

from kvstore import AsyncClient, Client

CALLS = {
    "async with": lambda kv: kv.__aenter__(),
    "get": lambda kv: kv.get("a"),
    "put": lambda kv: kv.put("a", "1"),
    "put_many": lambda kv: kv.put_many({"a": "1"}),
    "scan": lambda kv: anext(aiter(kv.scan())),
    "status": lambda kv: kv.status(),
    "snapshot": lambda kv: kv.snapshot().__aenter__(),
    "lock": lambda kv: kv.lock("a").acquire(),
    "campaign": lambda kv: anext(kv.campaign("a", "me")),
}


@pytest.mark.parametrize("name", CALLS)
def test_the_async_client_names_the_way_out(background, name):
    with pytest.raises(RuntimeError, match="needs asyncio; under trio, call a Client"):
        trio.run(CALLS[name], AsyncClient(background.cluster.endpoints))


def test_the_blocking_client_works_in_a_thread_of_trio(background):
    with Client(background.cluster.endpoints, timeout_s=60) as kv:
        assert trio.run(trio.to_thread.run_sync, kv.increment, "count") == 1
