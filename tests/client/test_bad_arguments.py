"""An invalid argument is named in the error, is rejected before sending, and changes nothing."""

import re
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from kvstore import AsyncClient, AsyncScan, AsyncWatch, Client, SyncScan, SyncWatch
from kvstore.errors import InvalidArgument, Outcome
from tests.client.background import BackgroundCluster
from tests.client.bad_arguments import CASES
from tests.client.fake_cluster import FakeCluster, running

EXEMPT_METHODS = {
    *(
        "lock",
        "campaign",
        "register",
        "backup",
        "scrub",
        "gather_leaders",
        "spread_leaders",
        "reshape",
        "configure",
        "sizes",
    ),  # covered by their own tests
    # These have no invalid arguments to test.
    *("token", "index_of", "aclose", "close", "status", "cluster_map", "near_cache_status"),
    *("callers", "hot_keys", "node_metrics", "from_url", "from_env", "encode", "decode"),
}


@pytest.mark.parametrize("client", [AsyncClient, Client])
def test_every_public_method_has_bad_argument_cases_or_is_exempt(
    client: type[AsyncClient] | type[Client],
) -> None:
    public = {name for name in dir(client) if not name.startswith("_")}
    assert public - EXEMPT_METHODS == {name for name, *_ in CASES}


async def _start_async(call: Any, arguments: tuple[Any, ...], options: dict[str, Any]) -> None:
    """Makes the call and, for a scan or a watch, fetches the first entry."""
    result = call(*arguments, **options)
    await (anext(result) if isinstance(result, AsyncScan | AsyncWatch) else result)


def _start_sync(call: Any, arguments: tuple[Any, ...], options: dict[str, Any]) -> None:
    result = call(*arguments, **options)
    if isinstance(result, SyncScan | SyncWatch):
        next(result)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[FakeCluster]:
    """One cluster for the whole module, because no test sends it an operation."""
    async with running() as cluster:
        yield cluster


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def kv(cluster: FakeCluster) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(cluster.endpoints) as client:
        yield client


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize(("name", "arguments", "options", "words"), CASES)
async def test_the_async_client_rejects_a_bad_argument_without_sending_it(
    kv: AsyncClient,
    cluster: FakeCluster,
    name: str,
    arguments: tuple[Any, ...],
    options: dict[str, Any],
    words: str,
) -> None:
    with pytest.raises(InvalidArgument, match=re.escape(words)) as caught:
        await _start_async(getattr(kv, name), arguments, options)
    assert caught.value.outcome is Outcome.DEFINITE
    assert cluster.calls == 0


def test_the_sync_client_rejects_the_same_bad_arguments(background: BackgroundCluster) -> None:
    with Client(background.cluster.endpoints) as kv:
        for name, arguments, options, words in CASES:
            with pytest.raises(InvalidArgument, match=re.escape(words)):
                _start_sync(getattr(kv, name), arguments, options)
    assert background.cluster.calls == 0
