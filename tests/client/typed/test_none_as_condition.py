"""A condition of None holds exactly if a read of the key would return None."""

import pytest

from kvstore import Codec, ConditionFailed, Delete, PermissionDenied, Put
from kvstore.client.dispatch.dispatcher import Dispatcher

CODECS = {"bytes": None, "text": Codec.TEXT, "json": Codec.JSON, "typed": Codec.of(str | None)}
STORED = [None, b"null", b" null", b"", b'"ada"']


async def put_in_a_transaction(kv, **condition):
    async with kv.begin() as txn:
        txn.put("key", "new", **condition)


async def delete_after_a_read(kv, **condition):
    async with kv.begin() as txn:
        await txn.exists("key")
        txn.delete("key", **condition)


TYPED_WRITES = {
    "put": lambda kv, **condition: kv.put("key", "new", **condition),
    "delete": lambda kv, **condition: kv.delete("key", **condition),
    "touch": lambda kv, **condition: kv.touch("key", 60, **condition),
    "put in a transaction": put_in_a_transaction,
    "delete after a read": delete_after_a_read,
}
RAW_WRITES = {
    "apply": lambda kv, **condition: kv.apply(Put("key", b"new", **condition)),
    "transaction": lambda kv, **condition: kv.transaction(then=[Delete("key", **condition)]),
    "put if absent": lambda kv, **condition: kv.put("key", "new", if_absent=True, **condition),
}


async def holds(kv, stored, write):
    """Returns whether `write()` succeeds on the `stored` value. A failure must change nothing."""
    await (kv.delete("key") if stored is None else kv.put("key", stored))
    before = await kv.get_record("key")
    try:
        await write()
    except ConditionFailed:
        assert await kv.get_record("key") == before
        return False
    assert before is None or await kv.get_record("key") != before
    return True


@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("write", TYPED_WRITES | RAW_WRITES)
async def test_none_holds_for_an_absent_key_and_for_a_value_that_decodes_to_none(kv, codec, write):
    view = kv if codec == "bytes" else kv.with_codec(CODECS[codec])
    call = (TYPED_WRITES | RAW_WRITES)[write]
    decodes_null = codec in ("json", "typed") and write in TYPED_WRITES
    for stored in STORED:
        is_none = stored is None or (decodes_null and b"null" in stored)
        assert await holds(kv, stored, lambda: call(view, if_value=None)) == is_none
        assert await holds(kv, stored, lambda: call(view, if_revision=None)) == (stored is None)


@pytest.mark.parametrize("stored", STORED)
async def test_a_key_that_must_exist_matches_none_only_with_a_null(kv, stored):
    def write():
        return kv.with_codec(Codec.JSON).put("key", "new", if_value=None, if_exists=True)

    assert await holds(kv, stored, write) == (b"null" in (stored or b""))


@pytest.mark.parametrize("later", STORED)
async def test_a_null_that_changes_after_it_was_compared_is_compared_again(kv, monkeypatch, later):
    read = Dispatcher.read

    async def read_and_get_overtaken(*arguments, **options):
        monkeypatch.undo()
        stored = await read(*arguments, **options)
        await (kv.delete("key") if later is None else kv.put("key", later))
        return stored

    await kv.put("key", "null")
    monkeypatch.setattr(Dispatcher, "read", read_and_get_overtaken)
    try:
        await kv.with_codec(Codec.JSON).put("key", "new", if_value=None)
    except ConditionFailed:
        assert await kv.get("key") == later
        assert later in (b"", b'"ada"')
    else:
        assert later not in (b"", b'"ada"')


async def test_a_key_that_vanishes_and_returns_is_not_overwritten(kv, monkeypatch):
    read = Dispatcher.read

    async def read_between_two_writes(*arguments, **options):
        monkeypatch.undo()
        await kv.delete("key")
        stored = await read(*arguments, **options)
        await kv.put("key", '"ada"')
        return stored

    await kv.put("key", "null")
    monkeypatch.setattr(Dispatcher, "read", read_between_two_writes)
    with pytest.raises(ConditionFailed):
        await kv.with_codec(Codec.JSON).put("key", "new", if_value=None)
    assert await kv.get("key") == b'"ada"'


@pytest.mark.parametrize("write", ["put", "put in a transaction"])
async def test_none_means_absent_for_a_user_who_may_only_write(kv, monkeypatch, write):
    async def deny(*_arguments):
        raise PermissionDenied("this user may not read this key")

    monkeypatch.setattr(Dispatcher, "read", deny)
    create = TYPED_WRITES[write]
    await create(kv.with_codec(Codec.JSON), if_value=None)
    with pytest.raises(ConditionFailed):
        await create(kv.with_codec(Codec.JSON), if_value=None)
