"""Clients whose values are not bytes."""

from __future__ import annotations

import pytest

from kvstore import AsyncClient, Client, Codec, ConditionFailed, InvalidArgument
from tests.client.background import BackgroundCluster


async def test_a_client_with_a_codec_encodes_and_decodes_values(kv: AsyncClient) -> None:
    settings = kv.with_codec(Codec.JSON)
    await settings.put("a", {"z": 1, "a": ["é", None]})
    assert await kv.get("a") == '{"a":["é",null],"z":1}'.encode()
    assert await settings.get("a") == {"a": ["é", None], "z": 1}
    await settings.put_many({"b": "text", "c": 2.5})
    assert await settings.get_many(["b", "c"]) == {b"b": "text", b"c": 2.5}
    assert [value async for _, value in settings.scan(start="b")] == ["text", 2.5]
    assert await settings.increment("n") == await settings.get("n") == 1
    assert await kv.with_codec(Codec.TEXT).get("b") == '"text"'


async def test_conditions_compare_encoded_values(kv: AsyncClient) -> None:
    settings = kv.prefixed("app/").with_codec(Codec.JSON)
    await settings.put("a", {"x": 1, "y": 2})
    await settings.put("a", [], if_value={"y": 2, "x": 1})
    with pytest.raises(ConditionFailed):
        await settings.delete("a", if_value={})
    assert await settings.touch("a", 60, if_value=[]) is True
    assert await settings.delete("a", if_value=[], return_previous=False) is True


async def test_a_bad_codec_or_a_value_it_cannot_convert_raises_invalid_argument(
    kv: AsyncClient,
) -> None:
    await kv.put("k", b"\xff")
    settings = kv.with_codec(Codec.JSON)
    with pytest.raises(InvalidArgument, match=r"value cannot be encoded: .*set is not JSON"):
        await settings.put("k", {1})
    with pytest.raises(InvalidArgument, match="value of key 'k' was not stored by this codec"):
        await settings.get("k")
    with pytest.raises(InvalidArgument, match="codec must be a Codec, not str"):
        kv.with_codec("json")  # type: ignore[arg-type]


async def test_a_lock_works_on_a_client_with_a_codec(kv: AsyncClient) -> None:
    async with kv.with_codec(Codec.JSON).lock("nightly", ttl=10) as lock:
        assert not lock.is_lost


def test_the_sync_client_supports_codecs(background: BackgroundCluster) -> None:
    with Client(background.cluster.endpoints, timeout_s=20) as kv:
        names = kv.with_codec(Codec.TEXT)
        names.put("name", "Ada")
        assert (names.get("name"), kv.get("name")) == ("Ada", b"Ada")
        assert list(names.scan()) == [(b"name", "Ada")]
