"""Authentication and authorization, as the users of a cluster see them."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from kvstore import (
    AsyncClient,
    Compare,
    Get,
    Increment,
    InvalidArgument,
    PermissionDenied,
    Put,
    Unauthenticated,
)
from kvstore.client.admin.access import UserManager
from kvstore.client.txn.resolve import holder_of
from kvstore.codec.command import OperationKind
from kvstore.codec.steps import Prepare, encode_prepare
from kvstore.codec.transaction import Operations, PartitionTransaction
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.http2.connecting import connect
from kvstore.net.status import CallFailed, Code
from kvstore.security import certificates
from kvstore.security.access import Role, new_token
from kvstore.security.login import forwarding_login, with_token
from kvstore.security.tls import TlsCredentials
from tests.support.guarded import AuthCluster, auth_cluster
from tests.support.solo_time import unstalled_s

pytestmark = [
    pytest.mark.process,
    pytest.mark.timeout(300),
    pytest.mark.asyncio(loop_scope="module"),  # the nodes run on this loop, too
]

Client = AsyncClient[bytes]
APP = Role("app", read=(b"app/",), write=(b"app/",))
READER = Role("reader", read=(b"app/",))
WRITER = Role("writer", write=(b"app/",))
ALL = Role("all", read=(b"",), write=(b"",))
GET = "/kvstore.v1.KV/Get"
LATE_S = 1.0
"""A change of permissions must take effect within this time."""


@asynccontextmanager
async def with_users(folder: Path) -> AsyncIterator[AuthCluster]:
    async with auth_cluster(folder) as running:
        await running.create_user("alice", APP)
        await running.create_user("root", ALL, Role("admin", is_admin=True))
        yield running


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[AuthCluster]:
    async with with_users(tmp_path_factory.mktemp("guarded")) as running:
        yield running


@pytest_asyncio.fixture(loop_scope="module")
async def cluster(shared: AuthCluster) -> AuthCluster:
    """The shared cluster, emptied of keys. Tests must not change what alice and root may do."""
    async with shared.client("root") as root:
        await root.delete_range(start=b"")
    return shared


@pytest_asyncio.fixture(loop_scope="module")
async def own_cluster(tmp_path: Path) -> AsyncIterator[AuthCluster]:
    """For a test that changes more than keys and users of its own."""
    async with with_users(tmp_path) as running:
        yield running


async def denied(call: Awaitable[Any]) -> None:
    with pytest.raises(PermissionDenied):
        await call


async def test_users_read_and_write_their_own_keys_and_no_others(cluster: AuthCluster) -> None:
    async with cluster.client("alice") as alice:
        await alice.put("app/1", "one")
        assert await alice.get("app/1") == b"one"
        assert await alice.count(prefix="app/") == 1
        assert [key async for key in alice.scan_keys(prefix="app/")] == [b"app/1"]
        await denied(alice.get("web/1"))
        await denied(alice.get("web/1", consistency="session"))
        await denied(alice.put("web/1", "x"))
        await denied(alice.delete("web/1"))
        await denied(alice.ttl("web/1"))
        await denied(alice.count())
        await denied(alice.delete_range(prefix="web/"))
        await denied(anext(alice.scan(prefix="a")))
        await denied(anext(alice.scan(prefix="web/", consistent=True)))
        await denied(anext(alice.backup(0)))
        await denied(alice.reshape("pause"))
        await denied(UserManager(alice).fetch())
        await denied(UserManager(alice).grant("alice", "all"))
    async with cluster.client(None) as nobody:
        with pytest.raises(Unauthenticated, match="present a token"):
            await nobody.get("app/1")
    cluster.tokens["stranger"] = new_token()
    async with cluster.client("stranger") as stranger:
        with pytest.raises(Unauthenticated, match="token is unknown"):
            await stranger.get("app/1")


async def test_a_denied_operation_does_not_fail_other_operations_of_the_same_client(
    cluster: AuthCluster,
) -> None:
    """Allowed and denied operations are batched into the same sections."""
    async with cluster.client("alice") as alice:
        await alice.put("app/0", "0")
        names = [f"{place}/{number}" for number in range(50) for place in ("app", "web")]
        puts = await asyncio.gather(
            *(alice.put(name, "x") for name in names), return_exceptions=True
        )
        for name, put in zip(names, puts, strict=True):
            assert isinstance(put, PermissionDenied) == name.startswith("web"), (name, put)
        gets = await asyncio.gather(*(alice.get(name) for name in names), return_exceptions=True)
        for name, got in zip(names, gets, strict=True):
            assert got == b"x" if name.startswith("app") else isinstance(got, PermissionDenied)


async def test_a_write_only_user_cannot_learn_values(cluster: AuthCluster) -> None:
    await cluster.create_user("writer", WRITER)
    async with cluster.client("alice") as alice:
        await alice.put("app/n", "7")
        await alice.put("app/{t}", "secret")
    async with cluster.client("writer") as writer:
        await writer.put("app/x", "x")
        await writer.put("app/x", "y", if_absent=False)
        await writer.append("app/x", "z")
        await denied(writer.get("app/x"))
        await denied(writer.put("app/x", "x", return_previous=True))
        await denied(writer.put("app/x", "x", if_value="yz"))
        await denied(writer.increment("app/n", by=0))
        await denied(writer.transaction([Compare.value("app/{t}", "==", "secret")], [], []))
        await denied(writer.transaction([], [Get("app/{t}")]))
        await denied(writer.transaction([], [Increment("app/{t}")]))
        assert (await writer.transaction([], [Put("app/{t}", "x")])).succeeded


async def test_fencing_with_a_lock_needs_write_permission_on_the_lock(
    cluster: AuthCluster,
) -> None:
    async with cluster.client("root") as root, cluster.client("alice") as alice:
        async with root.lock("web/lock") as lock:
            await denied(alice.put("app/1", "x", fence=type(lock.fence)(b"web/lock", 1 << 60)))
            await root.put("app/1", "held", fence=lock.fence)
        async with alice.lock("app/lock") as lock:
            await alice.put("app/1", "mine", fence=lock.fence)


async def test_an_intent_does_not_reveal_the_other_keys_of_its_transaction(
    own_cluster: AuthCluster,
) -> None:
    """Alice may not read the primary key of this cross-partition transaction."""
    put = Operations(bytes((OperationKind.PUT,)), [b"app/1"], [b"x"])
    step = Prepare(bytes(16), 30_000, b"secret/home", PartitionTransaction([], put, Operations()))
    async with own_cluster.client("root") as root, own_cluster.client("alice") as alice:
        dispatcher, deadline_s = await root._core.begin(None)
        await dispatcher.write(OperationKind.PREPARE, b"app/1", encode_prepare(step), deadline_s)
        holder = await holder_of(alice._core, b"app/1")
        assert holder is not None
        assert holder.primary == dispatcher.partition_of(b"secret/home")
        assert holder.name != step.id
        await denied(holder_of(alice._core, b"web/1"))


async def test_nodes_abort_a_transaction_that_its_client_abandoned(cluster: AuthCluster) -> None:
    put = Operations(bytes((OperationKind.PUT,)), [b"app/1"], [b"lost"])
    step = Prepare(bytes(16), 100, b"secret/home", PartitionTransaction([], put, Operations()))
    async with cluster.client("root") as root, cluster.client("alice") as alice:
        await root.put("app/1", "kept")
        dispatcher, deadline_s = await root._core.begin(None)
        await dispatcher.write(OperationKind.PREPARE, b"app/1", encode_prepare(step), deadline_s)
        assert await holder_of(alice._core, b"app/1") is not None
        assert await alice.get("app/1") == b"kept"
        async with asyncio.timeout(20):
            while await holder_of(alice._core, b"app/1") is not None:
                await asyncio.sleep(0.05)


async def test_a_denied_watch_does_not_disturb_an_allowed_one(cluster: AuthCluster) -> None:
    async with cluster.client("alice") as alice, alice.watch(prefix="app/") as changes:
        for keys in ({"prefix": "web/"}, {"prefix": "ap"}, {}):
            with pytest.raises(PermissionDenied):
                async with alice.watch(**keys) as others:
                    await others.take(1, wait_s=20)
        with pytest.raises(PermissionDenied):
            async with alice.snapshot_and_watch(prefix="web/") as others:
                await others.take(1, wait_s=20)
        await alice.put("app/1", "x")
        assert [change.key for change in await changes.take(1, wait_s=20)] == [b"app/1"]


async def test_a_client_watches_many_readable_prefixes_with_forbidden_gaps_between_them(
    cluster: AuthCluster,
) -> None:
    """There are so many prefixes that requests to the nodes would merge adjacent ones."""
    prefixes = [f"tenants/{number:03}/" for number in range(0, 200, 2)]
    for number in range(2):
        part = tuple(each.encode() for each in prefixes[50 * number : 50 * (number + 1)])
        await cluster.create_user("many", Role(f"many-{number}", read=part))
    async with (
        cluster.client("root") as root,
        cluster.client("many") as many,
        AsyncExitStack() as s,
    ):
        watches = [await s.enter_async_context(many.watch(prefix=each)) for each in prefixes]
        for each in prefixes:
            await root.put(f"{each}key", "x")
        for prefix, watch in zip(prefixes, watches, strict=True):
            assert [change.key for change in await watch.take(1, wait_s=20)] == [
                f"{prefix}key".encode()
            ]
        with pytest.raises(PermissionDenied):
            async with many.watch(prefix="tenants/001/") as others:
                await others.take(1, wait_s=20)


async def assert_watch_fails_soon(
    cluster: AuthCluster, change: Callable[[UserManager], Awaitable[None]], kind: type[Exception]
) -> None:
    """Asserts that a waiting watch fails with `kind` within a second of `change`."""
    async with (
        cluster.client("root") as root,
        cluster.client("alice") as alice,
        alice.watch(prefix="app/") as changes,
    ):
        await root.put("app/1", "x")
        assert await changes.take(1, wait_s=20)
        waiting = asyncio.create_task(changes.take(1, wait_s=30))
        await asyncio.sleep(0.1)  # its request has reached the nodes by then
        await change(UserManager(root))
        began_s = unstalled_s()
        with pytest.raises(kind):
            await waiting
        assert unstalled_s() - began_s < LATE_S
        with pytest.raises(kind):
            await alice.get("app/1")


async def test_a_watch_fails_when_its_role_loses_the_prefix(own_cluster: AuthCluster) -> None:
    await assert_watch_fails_soon(
        own_cluster, lambda users: users.set_role(Role("app", read=(b"web/",))), PermissionDenied
    )


async def test_a_watch_fails_when_the_token_is_revoked(own_cluster: AuthCluster) -> None:
    await assert_watch_fails_soon(
        own_cluster, lambda users: users.revoke_token("alice"), Unauthenticated
    )


async def test_a_watch_fails_when_the_user_is_removed(own_cluster: AuthCluster) -> None:
    await assert_watch_fails_soon(own_cluster, lambda users: users.remove("alice"), Unauthenticated)


async def test_a_long_scan_fails_when_its_permission_is_revoked(own_cluster: AuthCluster) -> None:
    async with own_cluster.client("root") as root, own_cluster.client("alice") as alice:
        await root.put_many({f"app/{number:05}": "x" * 1000 for number in range(8000)})
        scan = alice.scan(prefix="app/", consistent=True)
        assert await anext(scan)
        await UserManager(root).revoke("alice", "app")
        with pytest.raises(PermissionDenied):
            async for _entry in scan:
                pass


async def test_a_client_keeps_working_when_the_token_in_its_file_is_rotated(
    own_cluster: AuthCluster, tmp_path: Path
) -> None:
    file = tmp_path / "token"
    file.write_text(own_cluster.tokens["alice"])
    async with (
        own_cluster.client("root") as root,
        own_cluster.client(token=file) as alice,
        alice.watch(prefix="app/") as changes,
    ):
        await alice.put("app/1", "x")
        assert await changes.take(1, wait_s=20)
        file.write_text(await UserManager(root).new_token("alice", revoke_others=True))
        await alice.put("app/2", "x")
        assert [change.key for change in await changes.take(1, wait_s=20)] == [b"app/2"]


async def test_adding_a_user_is_idempotent_and_invalid_changes_are_refused(
    own_cluster: AuthCluster,
) -> None:
    async with own_cluster.client("root") as root:
        users = UserManager(root)
        await users.add("bob")
        await users.add("bob")
        await users.grant("bob", "app")
        found, roles = await users.fetch()
        assert [(each.name, each.roles) for each in found if each.name == "bob"] == [
            ("bob", ("app",))
        ]
        assert [role.name for role in roles] == ["admin", "all", "app"]
        with pytest.raises(InvalidArgument, match="there is no role 'nothing'"):
            await users.grant("bob", "nothing")
        with pytest.raises(InvalidArgument, match="a name has"):
            await users.add("b o b")


async def test_a_certificate_authenticates_a_user_as_a_token_does(cluster: AuthCluster) -> None:
    async with cluster.client(certificate="ada") as ada:
        with pytest.raises(Unauthenticated, match="there is no user ada"):
            await ada.get("app/1")
        await cluster.create_user("ada", APP)
        await ada.put("app/1", "x")
        await denied(ada.get("web/1"))
    # If a caller presents both, the token decides who it is.
    async with cluster.client("root", certificate="ada") as root:
        await root.put("web/1", "x")


async def test_only_nodes_of_the_cluster_may_forward_calls_for_users(cluster: AuthCluster) -> None:
    """Users may not, and neither may removed nodes that still have their certificates."""
    certificates.create_certificates(cluster.certs, ["n9"])
    for certificate in ("n9", "ada", None):
        async with cluster.client(certificate=certificate) as stranger:
            with pytest.raises((PermissionDenied, Unauthenticated)):
                await UserManager(stranger).fetch()
        tls = TlsCredentials(cluster.tls(certificate))
        link = await connect(cluster.addresses["n1"], 20, tls=tls)
        try:
            request = kv_pb2.GetRequest(key=b"app/1").SerializeToString()
            call = link.unary(GET, request, 20, bytes, forwarding_login("root").headers)
            with pytest.raises(CallFailed, match="only nodes of this cluster may forward calls"):
                await call
        finally:
            link.disconnect("the test is over")


async def test_a_node_that_joins_knows_the_users(own_cluster: AuthCluster) -> None:
    await own_cluster.join("n4")
    tls = TlsCredentials(own_cluster.tls())
    link = await connect(own_cluster.addresses["n4"], 20, tls=tls)
    request = kv_pb2.GetRequest(key=b"app/1").SerializeToString()

    async def ask(*headers: Any) -> str:
        """Returns the node's refusal, or "" on success. Retries while it is unavailable."""
        async with asyncio.timeout(30):
            while True:
                try:
                    await link.unary(GET, request, 20, bytes, *headers)
                except CallFailed as error:
                    if error.code is not Code.UNAVAILABLE:
                        return error.details
                    await asyncio.sleep(0.05)
                else:
                    return ""

    try:
        assert await ask(with_token(own_cluster.tokens["alice"]).headers) == ""
        assert "present a token" in await ask()
    finally:
        link.disconnect("the test is over")


async def test_wrong_tokens_are_throttled_and_valid_ones_are_not(own_cluster: AuthCluster) -> None:
    tls = TlsCredentials(own_cluster.tls())
    link = await connect(own_cluster.addresses["n1"], 20, tls=tls)

    async def try_token(token: str) -> float:
        began_s = time.monotonic()
        request = kv_pb2.GetRequest(key=b"app/1").SerializeToString()
        with suppress(CallFailed):
            await link.unary(GET, request, 20, bytes, with_token(token).headers)
        return time.monotonic() - began_s

    try:
        await try_token(own_cluster.tokens["alice"])  # connects the node's client, too
        took_s = [await try_token(new_token()) for _ in range(3)]
        assert took_s[0] >= 0.25
        assert took_s[1] >= 0.5
        assert took_s[2] >= 1.0
        guesses = [asyncio.create_task(try_token(new_token())) for _ in range(50)]
        await asyncio.sleep(0.1)
        began_s = unstalled_s()
        await try_token(own_cluster.tokens["alice"])
        assert unstalled_s() - began_s < 1.0
        assert not any(guess.done() for guess in guesses)
        for guess in guesses:
            guess.cancel()
    finally:
        link.disconnect("the test is over")


async def test_clients_are_served_while_auth_is_enabled_node_by_node(
    tmp_path: Path,
) -> None:
    async with auth_cluster(tmp_path, auth="off") as cluster:
        async with cluster.client() as anybody:
            await anybody.put("web/1", "x")
        await cluster.create_user("alice", APP)
        done = asyncio.Event()

        async def use(client: Client) -> int:
            """Reads its own writes, without a single error."""
            writes = 0
            while not done.is_set() or writes <= 10:
                writes += 1
                await client.put(f"app/{writes}", str(writes))
                assert await client.get(f"app/{writes}") == str(writes).encode()
            return writes

        async with cluster.client("alice") as alice:
            using = asyncio.create_task(use(alice))
            for name in cluster.addresses:
                await cluster.stop(name)
                await cluster.start(name)
                await cluster.until_served()
                assert not using.done(), using.result()
            done.set()
            assert await using > 10
            await denied(alice.get("web/1"))


async def test_a_delayed_duplicate_of_a_grant_does_not_undo_a_later_revoke(
    cluster: AuthCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster.client("root") as root:
        users = UserManager(root)
        ask = users._call
        sent: list[Any] = []

        async def noted(method: Any, request: Any) -> Any:
            sent.append((method, type(request).FromString(request.SerializeToString())))
            return await ask(method, request)

        await users.add("late")
        with monkeypatch.context() as patch:
            patch.setattr(users, "_call", noted)
            await users.grant("late", "app")
        await users.revoke("late", "app")
        assert (await ask(*sent[-1])).is_outdated
        shown, _roles = await users.fetch()
        assert [user.roles for user in shown if user.name == "late"] == [()]
        await users.remove("late")
