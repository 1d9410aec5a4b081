"""Each audit event is logged whatever becomes of its call, and accuses nobody wrongly."""

import asyncio
from contextlib import suppress
from typing import Any

import pytest

from kvstore import Compare, ConditionFailed, PermissionDenied, Put, Stale
from kvstore.client.admin.access import CHANGE_ACCESS, GET_ACCESS, UserManager
from kvstore.client.admin.read_only import lift_read_only, set_read_only
from kvstore.client.admin.revisions import RAISE_REVISIONS, raise_revisions
from kvstore.client.transport.channel import STATUS
from kvstore.cluster.ids import META_GROUP
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.status import CallFailed, Code
from kvstore.security.access import Role
from tests.simulation.access.site import GET, Site, a_site
from tests.simulation.stage import key_in

APP = Role("app", (b"app/",), (b"app/",))
ADMIN = Role("root", is_admin=True)
ADD_EVE = pb.ChangeAccessRequest(add_user="eve")


def accusations(site: Site) -> list[dict[str, Any]]:
    return site.logged("refused") + site.logged("wrong token") + site.logged("ended")


def test_a_login_is_logged_once_for_a_connection_with_the_id_of_its_token(site: Site) -> None:
    token, node = site.add_user(APP), site.meta_leader()
    for _ in range(3):
        site.ask(node, token, STATUS, pb.StatusRequest())
        site.manage(lambda users: users.add(f"user{len(site.audit_log)}"))
    assert [(each["user"], each["token"]) for each in site.logged("login")] == [
        ("app", token.split("_")[1])
    ]


def test_an_admin_call_is_logged_although_it_fails(site: Site) -> None:
    token = site.add_user(ADMIN)
    grant = pb.ChangeAccessRequest(grant=pb.UserRole(user="nobody", role="root"))
    assert site.code_of(site.meta_leader(), token, CHANGE_ACCESS, grant) is Code.INVALID_ARGUMENT
    line = site.logged("admin call")[-1]
    assert (line["user"], line["grant.user"]) == ("root", "nobody")


def test_setting_and_lifting_a_read_only_prefix_are_admin_calls(site: Site) -> None:
    app = site.program(site.add_user(APP))
    app.run(set_read_only(app.kv, b"app/", owner=b"me", reason="a test"))
    app.run(lift_read_only(app.kv, b"app/"))
    lines = [each for each in site.logged("admin call") if each.get("user") == "app"]
    assert {(each["change.prefix"], each.get("lift")) for each in lines} == {
        ("app/", None),
        ("app/", True),
    }


@pytest.mark.parametrize("auth", ["on", "off"])
def test_one_node_logs_a_change_of_users_and_none_logs_its_repetition(auth: str) -> None:
    with a_site(auth=auth) as site:
        for _ in range(2):
            site.manage(lambda users: users.add("eve"))
        site.wait(1.0)
        assert [(each["add_user"], each["epoch"]) for each in site.logged("access changed")] == [
            ("eve", 1)
        ]


@pytest.mark.parametrize("timeout_s", [0.3, 10.0], ids=["caller leaves", "leader gives up"])
def test_a_change_that_outlives_its_call_is_logged_with_its_caller(
    site: Site, timeout_s: float
) -> None:
    token, leader = site.add_user(ADMIN), site.meta_leader()
    site.audit_log.clear()
    for node in site.cluster.nodes:
        node.disk_speed.hangs += 1
    with pytest.raises(CallFailed):
        site.stranger.run(site.call(leader.name, token, CHANGE_ACCESS, ADD_EVE, timeout_s))
    assert not site.logged("access changed")
    for node in site.cluster.nodes:
        node.disk_speed.hangs -= 1
    site.until(lambda: "eve" in leader.host.meta.access.users)
    assert ("root", "eve") in [
        (each.get("user"), each.get("add_user")) for each in site.logged("access changed")
    ]


def test_the_next_leader_logs_a_change_whose_leader_has_crashed(site: Site) -> None:
    token, leader = site.add_user(ADMIN), site.meta_leader()
    logs = [node.host.replicas[META_GROUP].log for node in site.others(leader)]
    index = logs[0].last_index()
    site.audit_log.clear()
    leader.disk_speed.hangs += 1
    call = site.stranger.start(site.call(leader.name, token, CHANGE_ACCESS, ADD_EVE, 5.0))
    site.until(lambda: all(log.last_index() > index for log in logs))
    leader.crash()
    with pytest.raises(CallFailed):
        site.result(call)
    site.until(lambda: all("eve" in node.host.meta.access.users for node in site.cluster.nodes))
    assert [each["users"] for each in site.logged("access changed")] == [["eve"]]


async def take_snapshot(kv: Any) -> None:
    async with kv.snapshot():
        pass


async def start_watch(kv: Any) -> None:
    async with kv.watch(prefix="web/"):
        pass


FORBIDDEN = {
    "Batch": lambda kv: kv.get("web/1"),
    "Events": start_watch,
    "Snapshot": take_snapshot,
    "GetAccess": lambda kv: UserManager(kv).fetch(),
    "ReadOnly": lambda kv: set_read_only(kv, b"web/", owner=b"me", reason="a test"),
    "HotKeys": lambda kv: kv.hot_keys(),
}


def test_each_kind_of_refused_call_is_logged(site: Site) -> None:
    writer = site.program(site.add_user(Role("writer", write=(b"app/",))))
    for name, call in FORBIDDEN.items():
        with pytest.raises(PermissionDenied):
            writer.run(call(writer.kv))
        line = site.logged("refused")[-1]
        assert (line["user"], line["call"].rpartition("/")[2]) == ("writer", name)
    restorer = site.add_user(Role("restorer", (b"",), (b"app/",)))
    too_high = pb.RaiseRevisionsRequest(floor=1, refuse_older_tokens=True)
    site.code_of(site.meta_leader(), restorer, RAISE_REVISIONS, too_high)
    assert site.logged("refused")[-1]["user"] == "restorer"
    site.code_of(site.meta_leader(), None, GET_ACCESS, pb.GetAccessRequest())
    assert "requires authentication" in site.logged("refused")[-1]["reason"]


def test_repeated_refusals_hide_no_attempt_on_another_key(site: Site) -> None:
    token = site.add_user(APP)
    app = site.program(token)
    for key in ["web/1"] * 20 + ["web/salaries"]:
        with pytest.raises(PermissionDenied):
            app.run(app.kv.get(key))
    forwarded = kv_pb2.GetRequest(key=b"web/forwarded")
    assert site.code_of(site.meta_leader(), token, GET, forwarded) is Code.PERMISSION_DENIED
    keys = [each["key"] for each in site.logged("refused")]
    assert keys == ["web/1", "web/salaries", "web/forwarded"]
    with pytest.raises(PermissionDenied):
        app.run(app.kv.get_many(["{web}/1", "{web}/batched"]))
    assert site.logged("refused")[-1]["more_keys"] == "{web}/batched"


@pytest.mark.parametrize("waits", [True, False])
def test_wrong_tokens_are_logged_ever_more_rarely_even_if_the_caller_does_not_wait(
    site: Site, waits: bool
) -> None:
    node, wrong = site.meta_leader().name, site.make_token()

    async def guess() -> None:
        for _ in range(9):
            with suppress(CallFailed, TimeoutError):
                async with asyncio.timeout(None if waits else 0.01):
                    await site.call(node, wrong, STATUS, pb.StatusRequest(), 1.0)

    site.stranger.run(guess())
    site.wait(1.0)
    lines = site.logged("wrong token")
    assert [each["in_a_row"] for each in lines] == [1, 2, 4, 8]
    assert lines[0]["token"] == wrong.split("_")[1]
    assert wrong[-43:] not in str(site.audit_log)


def test_a_watch_that_loses_its_token_is_logged_as_ended_with_its_user(site: Site) -> None:
    app = site.program(site.add_user(APP))

    async def watch() -> None:
        with suppress(Exception):
            async with app.kv.watch(prefix="app/") as changes:
                await anext(changes)

    watching = app.start(watch())
    site.wait(1.0)
    site.manage(lambda users: users.revoke_token("app"))
    site.result(watching)
    assert {(each["user"], each["call"]) for each in site.logged("ended")} == {
        ("app", "/kvstore.v1.KV/Events")
    }


def test_an_admin_who_replaces_her_own_token_is_not_accused(site: Site) -> None:
    root = site.program(site.add_user(ADMIN))
    root.run(UserManager(root.kv).new_token("root", revoke_others=True))
    assert not accusations(site)


def test_tools_that_do_what_they_may_are_not_accused(site: Site) -> None:
    backup = site.program(site.add_user(Role("backup", (b"",))))
    with pytest.raises(PermissionDenied):
        backup.run(UserManager(backup.kv).export())
    with pytest.raises(PermissionDenied):
        backup.run(raise_revisions(backup.kv, 1))
    assert not accusations(site)


def test_watches_and_a_near_cache_do_not_try_the_keys_between_their_own(site: Site) -> None:
    prefixes = [b"%03d/" % (2 * each) for each in range(100)]
    token = site.add_user(Role("app", tuple(prefixes[:50])))
    site.manage(lambda users: users.set_role(Role("more", tuple(prefixes[50:]))))
    site.manage(lambda users: users.grant("app", "more"))
    app = site.program(token, near_cache_bytes=1 << 20)

    async def watch(prefix: bytes) -> None:
        async with app.kv.watch(prefix=prefix):
            await app.kv.get(prefix + b"key", consistency=Stale(5.0))
            await asyncio.sleep(2.0)

    async def watch_all() -> None:
        await asyncio.gather(*map(watch, prefixes))

    app.run(watch_all())
    assert not accusations(site)


def test_a_failed_condition_on_a_write_only_key_is_not_followed_by_a_read(site: Site) -> None:
    app = site.program(site.add_user(Role("app", (b"in/",), (b"out/",))))
    absent, written = key_in(1, "in/"), key_in(0, "out/")  # the last partition decides
    app.run(app.kv.put(written, "1"))

    async def in_transaction() -> None:
        async with app.kv.begin() as txn:
            await txn.get(absent)
            txn.put(written, "2", if_absent=True)

    compared = app.kv.transaction([Compare.absent(absent)], [Put(written, "2", if_absent=True)])
    for call in (compared, in_transaction()):
        with pytest.raises(ConditionFailed):
            app.run(call)
    assert not accusations(site)
