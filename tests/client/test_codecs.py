"""Clients whose values are not bytes."""

import pytest

from kvstore import (
    Append,
    AsyncClient,
    Client,
    Codec,
    Compare,
    ConditionFailed,
    Delete,
    InvalidArgument,
    Put,
    Touch,
)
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


async def in_begin(kv, write):
    async with kv.begin() as txn:
        write(txn)


USES_OF_TEXT = {
    "Put": lambda kv, text: kv.apply(Put("k", text)),
    "Put in then": lambda kv, text: kv.transaction(then=[Put("k", text)]),
    "Put in otherwise": lambda kv, text: kv.transaction(otherwise=[Put("k", text)]),
    "Put in do": lambda kv, text: in_begin(kv, lambda txn: txn.do(Put("k", text))),
    "if_value of Put": lambda kv, text: kv.apply(Put("k", b"7", if_value=text)),
    "if_value of Delete": lambda kv, text: kv.apply(Delete("k", if_value=text)),
    "if_value of Touch": lambda kv, text: kv.apply(Touch("k", 9, if_value=text)),
    "Compare": lambda kv, text: kv.transaction([Compare.value("k", "==", text)], [Delete("k")]),
    "append": lambda kv, text: kv.append("k", text),
    "Append": lambda kv, text: kv.apply(Append("k", text)),
    "append in begin": lambda kv, text: in_begin(kv, lambda txn: txn.append("k", text)),
}


@pytest.mark.parametrize("use", USES_OF_TEXT)
async def test_text_that_the_codec_would_change_is_refused_where_no_codec_applies(kv, use):
    numbers = Codec(lambda number: b"%d" % number, int)
    refused = [(Codec.JSON, "42"), (Codec.JSON.lenient(), "42"), (numbers, "many")]
    allowed = [(Codec.JSON, b"42"), (Codec.TEXT, "42"), (Codec.TEXT.lenient(), "42")]
    (refused if "ppend" in use else allowed).append((numbers, "42"))  # its stored form
    await kv.put("k", "42")
    for codec, text in refused:
        with pytest.raises(InvalidArgument, match="would bypass the client's codec"):
            await USES_OF_TEXT[use](kv.with_codec(codec), text)
    assert (await kv.get_record("k")).version == 1
    for codec, text in allowed:
        await USES_OF_TEXT[use](kv.with_codec(codec), text)
        await kv.put("k", "42")
