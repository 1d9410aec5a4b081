"""Authentication and authorization of calls by `AuthInterceptor`."""

import asyncio
import gc
import inspect
import time
from collections.abc import Mapping
from typing import Any, cast

import pytest
from google.protobuf.empty_pb2 import Empty
from structlog.testing import capture_logs

from kvstore.errors import InvariantViolation, PermissionDenied
from kvstore.generated.kvstore.v1.admin_pb2 import GetAccessRequest
from kvstore.net.http2.handler import Handler
from kvstore.net.status import CallFailed, Code
from kvstore.security.access import Access, Role, TokenHash, User, hash_token, new_token
from kvstore.security.caller import Caller
from kvstore.security.login import Headers, forwarding_login, with_token
from kvstore.server.service.auth import audit
from kvstore.server.service.auth import interceptor as auth_interceptor
from kvstore.server.service.auth.caller_context import (
    CALLER_CONTEXT,
    CallerContext,
    require_readable_ranges,
)
from kvstore.server.service.auth.interceptor import AuthInterceptor
from kvstore.server.service.rpc.handlers import Context, as_status
from kvstore.server.storage.apply.meta_machine import MetaStateMachine
from tests.cluster.partition.maps import map_of

TOKEN = new_token()
ROLES = [
    Role("app", read=(b"app/",), write=(b"app/",)),
    Role("all", read=(b"",), write=(b"",)),
    Role("admin", is_admin=True),
]
GET, STATUS, EVENTS = "/kvstore.v1.KV/Get", "/kvstore.v1.Admin/Status", "/kvstore.v1.KV/Events"
RESHAPE, BACKUP, JOIN = (f"/kvstore.v1.Admin/{name}" for name in ("Reshape", "Backup", "Join"))


class Call:
    """The parts of a call's context that the interceptor uses."""

    def __init__(self, caller: Caller, headers: Headers = ()) -> None:
        self.caller = caller
        self.headers: Mapping[str, str] = dict(headers)
        self.caller_cache: dict[Any, Any] = {}
        self.ending: CallFailed | None = None

    def time_remaining(self) -> float | None:
        return None

    def end(self, problem: CallFailed) -> None:
        self.ending = problem


class Meta:
    """A fake meta state machine, with users and the cluster map."""

    def __init__(self) -> None:
        self.map = map_of(3)
        self.access = Access(1, ROLES)
        self.give("alice", "app")

    def give(self, user: str, *roles: str) -> None:
        """Makes `user` the only user, with these roles."""
        tokens = (cast("TokenHash", hash_token(TOKEN)),)
        self.access = Access(self.access.epoch + 1, ROLES, [User(user, roles, tokens)])


class AuthHarness:
    """Runs calls through an `AuthInterceptor`, to a handler that returns the caller's context."""

    def __init__(self, *, is_on: bool = True, synced_s: float = 10.0) -> None:
        self.meta = Meta()
        self.now_s = 10.0
        self.synced_s = synced_s
        """This node knows all changes of users up to this time."""
        self.interceptor = AuthInterceptor(
            cast("MetaStateMachine", self.meta),
            lambda: self.now_s,
            lambda since_s: self.synced_s >= since_s,
            is_on=is_on,
        )
        self.interceptor.tick()

    async def __call__(self, path: str, call: Call) -> CallerContext | None:
        async def serve(_request: object, _context: object) -> CallerContext | None:
            return CALLER_CONTEXT.get()

        return cast("CallerContext | None", await self.run(path, call, serve))

    async def run(self, path: str, call: Call, serve: Any) -> object:
        handler = Handler(serve, bytes, bytes, is_server_streaming=path == BACKUP)
        guarded = self.interceptor.wrap_methods({path: handler})[path]
        return await guarded.serve(Empty(), cast("Context", call))

    def begin(self, path: str, call: Call) -> CallerContext | None:
        """Returns the caller as `Handler.begin` sees it, or None if that did not run."""
        handler = Handler(None, bytes, bytes, begin=lambda _request, _call: CALLER_CONTEXT.get())
        begin = self.interceptor.wrap_methods({path: handler})[path].begin
        return None if begin is None else begin(Empty(), call)

    async def refused(self, path: str, call: Call) -> Code:
        with pytest.raises(CallFailed) as caught:
            await self(path, call)
        assert caught.value.trailers["kvstore-outcome"] == "definite"
        return caught.value.code


@pytest.fixture
def door(monkeypatch: pytest.MonkeyPatch) -> AuthHarness:
    monkeypatch.setattr(auth_interceptor, "delay_s", lambda _count: 0.0)
    return AuthHarness()


def with_her_token() -> Call:
    return Call(Caller("[::1]:1"), with_token(TOKEN).headers)


async def test_a_method_without_a_defined_permission_fails_at_startup(door: AuthHarness) -> None:
    with pytest.raises(InvariantViolation, match="no permission is defined for"):
        await door("/kvstore.v1.KV/New", with_her_token())


async def test_a_connection_from_before_the_first_map_learns_that_it_needs_a_login(door) -> None:
    """A gateway that starts together with a new cluster waits for this refusal."""
    call, first_map = Call(Caller("[::1]:1")), door.meta.map
    door.meta.map = None
    assert await door.refused(GET, call) is Code.UNAVAILABLE
    door.meta.map = first_map
    assert await door.refused(GET, call) is Code.UNAUTHENTICATED


async def test_a_token_identifies_its_user_and_the_users_rights(door: AuthHarness) -> None:
    caller_context = await door(GET, with_her_token())
    assert caller_context is not None
    assert caller_context.caller.user == "alice"
    assert caller_context.restricted_rights is not None
    assert caller_context.restricted_rights.reads.has(b"app/1")
    door.meta.give("alice", "all")
    caller_context = await door(GET, with_her_token())
    assert caller_context is not None
    assert caller_context.restricted_rights is None  # no key needs a check


def test_a_call_without_a_task_runs_as_its_caller_and_leaves_no_identity_behind(
    door: AuthHarness,
) -> None:
    assert door.begin(GET, with_her_token()).caller.user == "alice"
    assert CALLER_CONTEXT.get() is None


def test_a_call_that_may_be_refused_does_not_begin_without_a_task(door: AuthHarness) -> None:
    assert door.begin(GET, Call(Caller("a"))) is None
    assert door.begin(GET, Call(Caller("a"), with_token(new_token()).headers)) is None
    assert door.begin(RESHAPE, with_her_token()) is None
    just_started = AuthHarness(synced_s=0.0)
    assert just_started.begin(GET, with_her_token()) is None


async def test_a_call_without_credentials_or_with_a_wrong_token_is_unauthenticated(
    door: AuthHarness,
) -> None:
    assert await door.refused(GET, Call(Caller("a"))) is Code.UNAUTHENTICATED
    wrong = Call(Caller("a"), with_token(new_token()).headers)
    assert await door.refused(GET, wrong) is Code.UNAUTHENTICATED
    # A valid certificate does not make up for a revoked token.
    wrong.caller = Caller("a", user="alice")
    assert await door.refused(GET, wrong) is Code.UNAUTHENTICATED
    wrong.caller = Caller("a", node="n1")
    assert await door.refused(JOIN, wrong) is Code.UNAUTHENTICATED


async def test_each_call_on_a_connection_is_authenticated_separately(door: AuthHarness) -> None:
    call = with_her_token()
    assert await door(GET, call)
    shown, call.headers = call.headers, {}
    assert await door.refused(GET, call) is Code.UNAUTHENTICATED
    call.headers = shown
    assert await door(GET, call)


async def test_a_revoked_token_is_refused_on_connections_that_have_used_it(
    door: AuthHarness,
) -> None:
    call = with_her_token()
    assert await door(GET, call)
    door.meta.access = Access(9, ROLES, [User("alice", ("app",))])
    assert await door.refused(GET, call) is Code.UNAUTHENTICATED


async def test_calls_that_manage_the_cluster_are_for_admins_and_nodes(door: AuthHarness) -> None:
    assert await door.refused(RESHAPE, with_her_token()) is Code.PERMISSION_DENIED
    door.meta.give("alice", "all")
    assert await door.refused(RESHAPE, with_her_token()) is Code.PERMISSION_DENIED
    door.meta.give("alice", "admin")
    assert await door(RESHAPE, with_her_token())
    assert await door(RESHAPE, Call(Caller("a", node="n1")))
    assert await door.refused(JOIN, with_her_token()) is Code.PERMISSION_DENIED
    await door(JOIN, Call(Caller("a", node="n9")))  # not in the map yet: it is joining


async def test_a_peers_connection_keeps_no_outdated_callers(door: AuthHarness) -> None:
    call = Call(Caller("a", node="n1"))
    for user in ("ada", "bob", "eve"):
        door.meta.give(user, "app")
        call.headers = dict(forwarding_login(user).headers)
        await door(GET, call)
    assert [each.caller.user for each in call.caller_cache.values()] == ["eve"]


async def test_a_caller_keeps_no_former_state_of_all_users(door: AuthHarness) -> None:
    """An idle connection holds its last caller, and so does each timer that a call has set."""
    door.meta.give("ada", "app")
    door.interceptor.tick()
    former, idle = door.meta.access, Call(Caller("a", user="ada"))
    caller_context = await door(GET, idle)
    door.meta.give("bob", "app")
    door.interceptor.tick()
    assert not [each for each in gc.get_referrers(former) if not inspect.iscoroutine(each)]
    assert [role.name for role in caller_context.roles] == ["app"]


async def test_a_forwarded_call_has_only_the_rights_of_its_user(door: AuthHarness) -> None:
    node = Caller("a", node="n1")
    caller_context = await door(GET, Call(node, forwarding_login("alice").headers))
    assert caller_context is not None
    assert caller_context.caller == Caller("a", user="alice")
    call = Call(node, forwarding_login("alice").headers)
    assert await door.refused(RESHAPE, call) is Code.PERMISSION_DENIED
    assert await door.refused(JOIN, call) is Code.PERMISSION_DENIED
    for caller, user in (
        (node, ""),  # forwarded for an anonymous caller
        (node, "carol"),
        (Caller("a"), "alice"),
        (Caller("a", user="alice"), "alice"),
        (Caller("a", node="n9"), "alice"),  # removed, or never a member
    ):
        call = Call(caller, forwarding_login(user).headers)
        assert await door.refused(GET, call) is Code.UNAUTHENTICATED


async def test_a_removed_node_loses_its_admin_rights(door: AuthHarness) -> None:
    call = Call(Caller("a", node="n3"))
    assert await door(RESHAPE, call)
    door.meta.map = map_of(2)
    assert await door.refused(RESHAPE, call) is Code.PERMISSION_DENIED


async def test_nodes_may_resolve_transactions_but_not_read_keys(door: AuthHarness) -> None:
    call = Call(Caller("a", node="n3"))
    caller_context = await door(GET, call)
    assert caller_context is not None
    assert caller_context.restricted_rights is not None
    assert caller_context.restricted_rights.may_resolve_transactions
    assert not caller_context.restricted_rights.reads.has(b"app/1")
    door.meta.map = map_of(2)
    caller_context = await door(GET, call)
    assert caller_context is not None
    assert caller_context.restricted_rights is not None
    assert not caller_context.restricted_rights.may_resolve_transactions


async def test_a_long_call_ends_when_its_user_loses_read_permission(door: AuthHarness) -> None:
    started = asyncio.Event()

    async def wait(_request: object, _context: object) -> None:
        require_readable_ranges([(b"app/", b"app0")])
        started.set()
        await asyncio.Event().wait()

    call = with_her_token()
    task = asyncio.create_task(door.run(EVENTS, call, wait))
    await started.wait()
    door.meta.give("alice", "app", "admin")
    door.interceptor.tick()
    assert call.ending is None
    door.meta.give("alice", "admin")
    door.interceptor.tick()
    assert call.ending is not None
    assert call.ending.code is Code.PERMISSION_DENIED
    task.cancel()


async def test_a_backup_ends_when_its_user_loses_permission_to_read_all_keys(
    door: AuthHarness,
) -> None:
    assert await door.refused(BACKUP, with_her_token()) is Code.PERMISSION_DENIED
    door.meta.give("alice", "all")
    call = with_her_token()
    started = asyncio.Event()

    async def send(_request: object, _context: object) -> None:
        started.set()
        await asyncio.Event().wait()

    task = asyncio.create_task(door.run(BACKUP, call, send))
    await started.wait()
    door.meta.give("alice", "app")
    door.interceptor.tick()
    assert call.ending is not None
    task.cancel()


async def test_everything_is_allowed_when_auth_is_off() -> None:
    """The user is still identified: a call may be forwarded to a node that has auth on."""
    door = AuthHarness(is_on=False)
    for call in (Call(Caller("a")), with_her_token()):
        caller_context = await door(GET, call)
        assert caller_context is not None
        assert caller_context.restricted_rights is None
        assert caller_context.caller.user == ("alice" if call.headers else None)
        assert await door(RESHAPE, call)


async def test_a_token_that_the_node_learns_of_during_the_delay_is_accepted(
    door: AuthHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    known = door.meta.access
    door.meta.access = Access(1, ROLES)

    def learn(_count: int) -> float:
        door.meta.access = known
        return 0.0

    monkeypatch.setattr(auth_interceptor, "delay_s", learn)
    assert await door(GET, with_her_token())


async def test_a_node_without_a_cluster_map_responds_unavailable(
    door: AuthHarness,
) -> None:
    door.meta.map = cast("Any", None)
    door.meta.access = Access()
    assert await door.refused(GET, with_her_token()) is Code.UNAVAILABLE


async def test_an_isolated_node_responds_unavailable_instead_of_denying(
    door: AuthHarness,
) -> None:
    """The caller may have a token or a role that this node has not learned of."""
    door.now_s = door.synced_s + 60.0
    assert await door(GET, with_her_token())
    wrong = Call(Caller("a"), with_token(new_token()).headers)
    for path, call in ((GET, wrong), (GET, Call(Caller("a"))), (RESHAPE, with_her_token())):
        assert await door.refused(path, call) is Code.UNAVAILABLE

    async def read(_request: object, _context: object) -> None:
        raise as_status(PermissionDenied("web/"))

    with pytest.raises(CallFailed, match="ask another one"):
        await door.run(EVENTS, with_her_token(), read)
    door.synced_s = door.now_s
    assert await door.refused(GET, wrong) is Code.UNAUTHENTICATED


async def test_a_restarted_node_serves_no_keys_before_it_has_caught_up() -> None:
    door = AuthHarness(synced_s=9.0)
    door.meta.give("alice", "all")
    assert await door.refused(GET, with_her_token()) is Code.UNAVAILABLE
    assert await door.refused(BACKUP, with_her_token()) is Code.UNAVAILABLE
    assert await door(STATUS, with_her_token())
    door.synced_s = 10.0
    door.interceptor.tick()
    assert await door(GET, with_her_token())


async def test_a_node_that_cannot_catch_up_falls_back_to_the_users_that_it_knows() -> None:
    door = AuthHarness(synced_s=9.0)
    door.now_s += 4.0
    door.interceptor.tick()
    assert await door.refused(GET, with_her_token()) is Code.UNAVAILABLE
    door.now_s += 2.0
    door.interceptor.tick()
    assert await door(GET, with_her_token())


async def test_a_login_is_logged_on_a_connection_that_was_refused_before_its_user_existed(
    door: AuthHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = Call(Caller("a", user="carol"))
    with capture_logs() as logs:
        monkeypatch.setattr(audit, "_log", audit.new_logger())
        assert await door.refused(GET, call) is Code.UNAUTHENTICATED
        door.meta.give("carol", "app")
        assert await door(GET, call)
    assert [each["user"] for each in logs if each["event"] == "login"] == ["carol"]


async def test_a_change_of_users_logs_no_second_login_on_a_shared_connection(
    door: AuthHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    call, tokens = Call(Caller("proxy")), {name: new_token() for name in ("ada", "bob")}
    users = [
        User(name, ("app",), (cast("TokenHash", hash_token(token)),))
        for name, token in tokens.items()
    ]
    with capture_logs() as logs:
        monkeypatch.setattr(audit, "_log", audit.new_logger())
        for epoch in (10, 11):
            door.meta.access = Access(epoch, ROLES, users)
            for token in tokens.values():
                call.headers = dict(with_token(token).headers)
                await door(GET, call)
    assert [each["user"] for each in logs if each["event"] == "login"] == ["ada", "bob"]


async def test_a_removed_user_who_does_not_wait_for_the_refusal_is_logged(
    door: AuthHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    door.now_s += 0.5  # the node must confirm that it knows the latest users
    with capture_logs() as logs:
        monkeypatch.setattr(audit, "_log", audit.new_logger())
        call = asyncio.create_task(door(GET, Call(Caller("impatient:1", user="gone"))))
        await asyncio.sleep(0)
        call.cancel()
        await asyncio.wait([call])
    assert call.cancelled()
    assert ("refused", "gone") in [(each["event"], each.get("user")) for each in logs]


async def test_the_scheme_of_a_token_may_be_in_lower_case(door: AuthHarness) -> None:
    caller_context = await door(
        GET, Call(Caller("host:1"), (("authorization", f"bearer {TOKEN}"),))
    )
    assert caller_context is not None
    assert caller_context.caller.user == "alice"


async def test_repeated_reads_of_unchanged_users_are_logged_once_for_each_connection(
    door: AuthHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = "/kvstore.v1.Admin/GetAccess"
    handler = Handler(lambda _request, _call: asyncio.sleep(0), bytes, bytes)
    serve = door.interceptor.wrap_methods({path: handler})[path].serve

    async def is_logged(call: Call, *, with_token_hashes: bool) -> bool:
        with capture_logs() as logs:
            monkeypatch.setattr(audit, "_log", audit.new_logger())
            await serve(GetAccessRequest(with_token_hashes=with_token_hashes), call)
        return any(each["event"] == "admin call" for each in logs)

    door.meta.give("alice", "admin")
    call = with_her_token()
    assert await is_logged(call, with_token_hashes=False)
    assert await is_logged(call, with_token_hashes=True)
    assert not await is_logged(call, with_token_hashes=True)
    assert await is_logged(with_her_token(), with_token_hashes=True)
    door.meta.give("alice", "admin", "app")
    assert await is_logged(call, with_token_hashes=True)


@pytest.mark.parametrize(
    ("method", "message", "repeated"),
    [("GetAccess", GetAccessRequest(), []), ("Reshape", Empty(), ["admin call"])],
)
async def test_forwarded_calls_log_no_login_and_each_version_of_the_users_once(
    door: AuthHarness,
    monkeypatch: pytest.MonkeyPatch,
    method: str,
    message: Any,
    repeated: list[str],
) -> None:
    """The node that forwards a call may still run with --auth off, and then logs nothing."""
    path = f"/kvstore.v1.Admin/{method}"
    handler = Handler(lambda _request, _call: asyncio.sleep(0), bytes, bytes)
    serve = door.interceptor.wrap_methods({path: handler})[path].serve

    async def events_of(user: str) -> list[str]:
        with capture_logs() as logs:
            monkeypatch.setattr(audit, "_log", audit.new_logger())
            await serve(message, Call(Caller("a", node="n1"), forwarding_login(user).headers))
        return [each["event"] for each in logs]

    door.meta.access = Access(9, ROLES, [User(name, ("admin",), ()) for name in ("alice", "bob")])
    assert await events_of("alice") == ["admin call"]
    assert await events_of("alice") == repeated
    assert await events_of("bob") == ["admin call"]
    door.meta.give("alice", "admin")
    assert await events_of("alice") == ["admin call"]


async def test_the_certificate_of_a_connection_is_watched_until_its_user_is_removed(
    door: AuthHarness,
) -> None:
    expires_s = time.time() + 1e6
    await door(GET, Call(Caller("a", user="alice", certificate_validity_s=(0.0, expires_s))))
    assert door.interceptor.certificates.expiries()["user alice"].at_s == expires_s
    door.meta.give("carol", "app")
    door.interceptor.tick()
    assert door.interceptor.certificates.expiries() == {}
