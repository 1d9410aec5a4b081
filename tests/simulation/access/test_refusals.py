"""A call of several steps checks its rights first, or says what it has done."""

import asyncio
from typing import Any

import pytest

from kvstore import (
    BatchFailed,
    Compare,
    KVStoreError,
    Outcome,
    OutcomeUnknown,
    PermissionDenied,
    Put,
)
from kvstore.client.admin.access import GET_ACCESS, UserManager
from kvstore.client.rights import GET_RIGHTS
from kvstore.client.scan import range_ops
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import CallFailed, Code
from kvstore.proof.simulation.runtime.channel import SimulatedChannel
from kvstore.security.access import Access, Role, User
from tests.simulation.access.site import Site
from tests.simulation.stage import Program, key_in

SHOP = Role("shop", (b"",), (b"shop/",))
KEYS = {f"{team}/{number}": "x" for team in ("shop", "web") for number in range(10)}


@pytest.fixture
def owner(site: Site) -> Program:
    program = site.program(site.add_user(Role("owner", (b"",), (b"",))))
    program.run(program.kv.put_many(KEYS))
    return program


def test_a_range_delete_that_is_refused_has_deleted_nothing(site: Site, owner: Program) -> None:
    shop = site.program(site.add_user(SHOP))
    with pytest.raises(PermissionDenied, match="web/0") as refusal:
        shop.run(shop.kv.delete_range(start=b""))
    assert refusal.value.outcome is Outcome.DEFINITE
    assert owner.run(owner.kv.count()) == len(KEYS)
    assert [each["key"] for each in site.logged("refused")] == ["web/0"]


def test_a_range_may_be_wider_than_the_role_if_it_has_no_other_keys(
    site: Site, owner: Program
) -> None:
    shop = site.program(site.add_user(SHOP))
    assert shop.run(shop.kv.delete_range(end="web/")) == 10
    assert not site.logged("refused")


def test_a_range_delete_that_loses_its_right_midway_says_what_it_has_deleted(
    site: Site, owner: Program, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(range_ops, "DELETED_KEYS_MAX", 4)
    shop, counts = site.program(site.add_user(SHOP)), list[int]()
    deleting = shop.start_until(
        shop.kv.delete_range(prefix="shop/", progress=counts.append), lambda *_: bool(counts)
    )
    site.manage(lambda users: users.set_role(Role("shop", (b"",))))
    shop.release()
    with pytest.raises(PermissionDenied, match="deleted before that: 4") as refusal:
        site.result(deleting)
    assert refusal.value.outcome is Outcome.UNKNOWN
    assert owner.run(owner.kv.count(prefix="shop/")) == 6


def test_a_range_delete_with_one_key_in_doubt_does_not_claim_to_have_deleted_nothing(
    owner: Program, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail_all(arguments: dict[bytes, bytes], _submit: object) -> dict[bytes, Any]:
        refused = dict.fromkeys(arguments, PermissionDenied("the role has changed"))
        return refused | {b"shop/5": OutcomeUnknown("no response")}

    monkeypatch.setattr(range_ops, "submit_each", fail_all)
    with pytest.raises(OutcomeUnknown):
        owner.run(owner.kv.delete_range(prefix="shop/"))


def test_a_bulk_call_names_the_keys_that_it_has_written(site: Site, owner: Program) -> None:
    shop = site.program(site.add_user(SHOP))
    with pytest.raises(BatchFailed) as failure:
        shop.run(shop.kv.delete_many(["shop/1", "web/1"]))
    assert (list(failure.value.done), list(failure.value.failed)) == ([b"shop/1"], [b"web/1"])
    assert owner.run(owner.kv.count()) == len(KEYS) - 1


def test_a_transaction_that_one_partition_refuses_writes_to_none(
    site: Site, owner: Program
) -> None:
    shop = site.program(site.add_user(SHOP))
    for own, foreign in ((0, 1), (1, 0)):
        keys = key_in(own, "shop/new"), key_in(foreign, "web/new")
        with pytest.raises(PermissionDenied):
            shop.run(shop.kv.transaction(then=[Put(key, "x") for key in keys]))
        assert not owner.run(owner.kv.get_many(keys))


def test_a_restore_of_users_that_loses_its_right_midway_says_what_it_has_added(site: Site) -> None:
    root = site.program(site.add_user(Role("root", is_admin=True)))
    restoring = root.start_until(
        UserManager(root.kv).restore(Access(1, users=[User("a"), User("b")])),
        lambda _node, sent: (
            isinstance(sent, pb.ChangeAccessRequest) and sent.restore_user.name == "b"
        ),
    )
    site.manage(lambda users: users.revoke("root", "root"))
    root.release()
    with pytest.raises(PermissionDenied, match="added before that: 1") as refusal:
        site.result(restoring)
    assert refusal.value.outcome is Outcome.UNKNOWN


def test_a_registration_that_could_not_be_renewed_is_refused_before_it_writes(
    site: Site, owner: Program
) -> None:
    writer = site.program(site.add_user(Role("writer", write=(b"service/",))))

    async def register() -> None:
        async with writer.kv.register("service/1", "here", ttl=5):
            raise AssertionError("the key would vanish")

    with pytest.raises(PermissionDenied, match="needs --read"):
        writer.run(register())
    assert owner.run(owner.kv.get("service/1")) is None
    with pytest.raises(PermissionDenied):
        writer.run(writer.kv.put("service/1", "here", if_exists=True))


def test_a_user_who_is_no_admin_is_told_so_although_a_node_is_slow(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop, call = site.program(site.add_user(SHOP)), SimulatedChannel.call
    slow = shop.run(shop.kv.cluster_map()).nodes[0].node_id

    async def time_out(channel: Any, method: Any, request: Any, timeout_s: float) -> Any:
        if method is GET_ACCESS and shop.sent[-1][0] == slow:
            await asyncio.sleep(timeout_s)
            raise CallFailed(Code.DEADLINE_EXCEEDED, "no response")
        return await call(channel, method, request, timeout_s)

    monkeypatch.setattr(SimulatedChannel, "call", time_out)
    with pytest.raises(PermissionDenied):
        shop.run(UserManager(shop.kv, timeout_s=5.0).new_token("shop"))


def test_asking_for_rights_does_not_keep_a_transaction_long_past_its_timeout(
    site: Site, owner: Program, monkeypatch: pytest.MonkeyPatch
) -> None:
    taken, absent, call = key_in(0, "seat/"), key_in(1, "closed/"), SimulatedChannel.call
    owner.run(owner.kv.put(taken, "1"))
    asked = []

    async def time_out(channel: Any, method: Any, request: Any, timeout_s: float) -> Any:
        if method is GET_RIGHTS:
            asked.append(timeout_s)
            await asyncio.sleep(timeout_s)
            raise CallFailed(Code.DEADLINE_EXCEEDED, "no response")
        return await call(channel, method, request, timeout_s)

    async def book() -> float:
        clock = asyncio.get_running_loop().time
        # The second condition makes another partition the primary, so the rejection needs a read.
        began_s, seats = clock(), [Put(key, "2", if_absent=True) for key in (taken, absent)]
        with pytest.raises(KVStoreError):
            await owner.kv.transaction([Compare.absent(absent)], seats, timeout_s=0.3)
        return clock() - began_s

    monkeypatch.setattr(SimulatedChannel, "call", time_out)
    assert owner.run(book()) < 0.6
    assert asked
