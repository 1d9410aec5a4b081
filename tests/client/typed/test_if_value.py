"""A typed `if_value` holds if the stored bytes decode to the expected value, and only then."""

from dataclasses import dataclass
from typing import Annotated

import pytest
from pydantic import AfterValidator

from kvstore import Client, Codec, ConditionFailed
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.sync.blocking_calls import WARM_UP_CALLS


@dataclass
class User:
    roles: set[str]
    age: int = 0


CODEC = Codec.of(User)
OLD_SPELLING = b'{"roles":["b","c","a"]}'
"""An unsorted set, as release 0.13.0 stored it, without a field that the class has gained since."""
ADA, BOB = User({"a", "b", "c"}), User({"b"})


async def put_after_a_read(users, old):
    async def swap(txn):
        await txn.get("ada")
        txn.put("ada", BOB, if_value=old)

    await users.run(swap)


async def delete_after_a_touch(users, old):
    async with users.begin() as txn:
        txn.touch("ada", 60)
        txn.delete("ada", if_value=old)


WRITES = {
    "put": lambda users, old: users.put("ada", BOB, if_value=old),
    "put if it exists": lambda users, old: users.put("ada", BOB, if_value=old, if_exists=True),
    "lenient": lambda users, old: users.with_codec(CODEC.lenient()).put("ada", BOB, if_value=old),
    "delete": lambda users, old: users.delete("ada", if_value=old),
    "touch": lambda users, old: users.touch("ada", 60, if_value=old),
    "put after a read": put_after_a_read,
    "delete after a touch": delete_after_a_touch,
}


@pytest.mark.parametrize("write", WRITES)
async def test_the_condition_holds_for_the_same_value_in_another_spelling(kv, write):
    users = kv.prefixed("user/").with_codec(CODEC)
    await kv.put("user/ada", OLD_SPELLING)
    before = await kv.get_record("user/ada")
    with pytest.raises(ConditionFailed) as failure:
        await WRITES[write](users, BOB)
    assert failure.value.key == b"ada"
    await WRITES[write](users, await users.get("ada"))
    assert await kv.get_record("user/ada") != before


@pytest.mark.parametrize("write", ["put", "delete after a touch"])
async def test_the_condition_fails_for_a_value_that_cannot_be_decoded(kv, write):
    await kv.put("ada", "nonsense")
    with pytest.raises(ConditionFailed):
        await WRITES[write](kv.with_codec(CODEC), ADA)


async def test_the_condition_fails_for_an_absent_key_or_another_revision(kv):
    users = kv.with_codec(CODEC)
    with pytest.raises(ConditionFailed, match="does not exist"):
        await users.put("ada", BOB, if_value=ADA, if_exists=True)
    revision = await kv.put("ada", OLD_SPELLING)
    with pytest.raises(ConditionFailed):
        await users.put("ada", BOB, if_value=ADA, if_revision=revision + 1)
    await users.put("ada", BOB, if_value=ADA, if_revision=revision)


@pytest.mark.parametrize("write", ["put", "delete", "delete after a touch"])
async def test_the_condition_fails_if_the_value_changes_after_it_was_compared(
    kv, monkeypatch, write
):
    read = Dispatcher.read

    async def read_and_get_overtaken(*arguments, **options):
        monkeypatch.undo()
        stored = await read(*arguments, **options)
        await kv.put("ada", '{"roles":[]}')
        return stored

    await kv.put("ada", OLD_SPELLING)
    monkeypatch.setattr(Dispatcher, "read", read_and_get_overtaken)
    with pytest.raises(ConditionFailed):
        await WRITES[write](kv.with_codec(CODEC), ADA)
    assert await kv.get("ada") == b'{"roles":[]}'


async def test_the_condition_meets_the_earlier_writes_of_its_transaction(kv):
    users = kv.with_codec(CODEC)
    await kv.put("ada", OLD_SPELLING)
    async with users.begin() as txn:
        txn.put("ada", ADA)
        txn.put("ada", BOB, if_value=ADA)
    assert await users.get("ada") == BOB


async def test_a_dict_in_another_order_is_another_value(kv):
    ranks = kv.with_codec(Codec.of(dict[str, int]))
    await ranks.put("ranks", {"b": 1, "a": 1})
    with pytest.raises(ConditionFailed):
        await ranks.delete("ranks", if_value={"a": 1, "b": 1})


async def test_a_value_that_a_put_would_refuse_may_be_a_condition(kv):
    prices = kv.with_codec(Codec.of(Annotated[int, AfterValidator(lambda euros: 100 * euros)]))
    await kv.put("tea", "5")
    assert await prices.delete("tea", if_value=await prices.get("tea"))


def test_the_condition_holds_in_the_calling_thread_of_a_blocking_client(background):
    with Client(background.cluster.endpoints) as kv:
        users = kv.with_codec(CODEC)
        for _ in range(WARM_UP_CALLS):
            kv.put("ada", OLD_SPELLING)
            users.put("ada", BOB, if_value=ADA)
            kv.put("ada", OLD_SPELLING)
            users.run(lambda txn: txn.put("ada", BOB, if_value=ADA))
            with pytest.raises(ConditionFailed):
                users.put("ada", BOB, if_value=ADA)
