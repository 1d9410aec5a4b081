"""The secondary index of examples/recipes/README.md keeps its promises."""

import asyncio
import importlib.util
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import ModuleType

import pytest

from kvstore import AsyncClient
from tests.client.fake_cluster import FakeCluster, running

EXAMPLE = Path(__file__).parents[2] / "examples" / "secondary_index.py"


def _loaded() -> ModuleType:
    spec = importlib.util.spec_from_file_location("secondary_index", EXAMPLE)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


index = _loaded()


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with running() as cluster:
        yield cluster


@pytest.fixture
async def kv(cluster: FakeCluster) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(cluster.endpoints) as kv:
        yield kv


async def put_user(kv: AsyncClient, number: int, city: str) -> None:
    await kv.put(f"user/{{{number}}}", json.dumps({"name": f"user {number}", "city": city}))


@asynccontextmanager
async def maintaining_index(kv: AsyncClient) -> AsyncIterator[None]:
    keeper = asyncio.create_task(index.keep(kv))
    yield
    assert not keeper.done()
    keeper.cancel()
    await asyncio.wait((keeper,))


async def until_found(kv: AsyncClient, city: str, *numbers: int) -> None:
    expected = [f"{{{number}}}" for number in numbers]
    async with asyncio.timeout(20):
        while await index.find(kv, city) != expected or await kv.get(index.CURSOR) is None:
            await asyncio.sleep(0.01)


async def test_the_index_is_built_from_existing_keys_and_follows_every_change(
    kv: AsyncClient,
) -> None:
    await put_user(kv, 1, "Oslo")
    await put_user(kv, 2, "Rome")
    async with maintaining_index(kv):
        await until_found(kv, "Oslo", 1)
        await put_user(kv, 2, "Oslo")
        await until_found(kv, "Oslo", 1, 2)
        assert await index.find(kv, "Rome") == []
        await kv.delete("user/{1}")
        await until_found(kv, "Oslo", 2)


async def test_the_index_resumes_from_its_saved_cursor(
    kv: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with maintaining_index(kv):
        await put_user(kv, 1, "Oslo")
        await until_found(kv, "Oslo", 1)
    await put_user(kv, 1, "Rome")
    await put_user(kv, 2, "Oslo")
    monkeypatch.delattr(index, "build")
    async with maintaining_index(kv):
        await until_found(kv, "Rome", 1)
        await until_found(kv, "Oslo", 2)


async def test_the_index_is_rebuilt_when_its_cursor_is_in_trimmed_history(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    async with maintaining_index(kv):
        await put_user(kv, 1, "Oslo")
        await until_found(kv, "Oslo", 1)
    await kv.delete("user/{1}")
    await put_user(kv, 2, "Oslo")
    for partition in cluster.partitions:
        partition.since = partition.revision
    async with maintaining_index(kv):
        await until_found(kv, "Oslo", 2)


async def test_a_check_reports_and_repairs_wrong_entries(kv: AsyncClient) -> None:
    await put_user(kv, 1, "Oslo")
    await put_user(kv, 2, "Rome")
    assert sorted(await index.check(kv)) == ["{1}", "{2}"]
    assert await index.check(kv) == []
    await kv.delete("user/{1}")
    assert await index.check(kv) == ["{1}"]
    assert await index.find(kv, "Oslo") == []
