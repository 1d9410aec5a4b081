"""A revocation holds on nodes that are full, behind or restarted, and locks nobody else out."""

import asyncio
from typing import Any

import pytest

from kvstore import Consistency, OutcomeUnknown, Unauthenticated
from kvstore.client.admin.access import CHANGE_ACCESS, GET_ACCESS, TokenInDoubt, UserManager
from kvstore.client.transport.channel import STATUS
from kvstore.cluster.ids import META_GROUP
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.channel import SimulatedChannel
from kvstore.security.access import Role, hash_token
from kvstore.security.login import forwarding_login
from kvstore.server.replica.space import Space, SpaceMonitor
from kvstore.server.service.auth import user_clients
from tests.simulation.access.site import GET, PUT, RESERVE_BYTES, Site
from tests.simulation.stage import key_in

ADA = Role("ada", (b"",), (b"",), is_admin=True)
KEY = key_in(0).encode()
READ = kv_pb2.GetRequest(key=KEY)
WRITE = kv_pb2.PutRequest(key=KEY, value=b"x")


def new_token_request(token: str, *, revoke_others: bool = False) -> pb.ChangeAccessRequest:
    hashed = hash_token(token)
    assert hashed is not None
    added = pb.UserToken(
        user="ada", token_id=hashed.id, token_hash=hashed.hash, revoke_others=revoke_others
    )
    return pb.ChangeAccessRequest(add_token=added)


def accepts(site: Site, node: SimulatedNode, token: str) -> bool:
    """Returns whether `node` itself accepts `token`, in a call that it does not forward."""
    return site.code_of(node, token, STATUS, pb.StatusRequest()) is Code.OK


def fill(site: Site, *nodes: SimulatedNode) -> None:
    for node in nodes:
        site.fill_disk(node)
    site.until(lambda: all(node.host.space.space is Space.NONE for node in nodes))
    site.wait(3.0)


def test_a_node_whose_disk_is_full_refuses_a_revoked_token_within_a_second(site: Site) -> None:
    token = site.add_user(ADA)
    leader = site.meta_leader()
    full = site.others(leader)[0]
    fill(site, full)
    site.ask(leader, token, CHANGE_ACCESS, new_token_request(site.make_token(), revoke_others=True))
    site.wait(1.0)
    assert site.code_of(full, token, STATUS, pb.StatusRequest()) is Code.UNAUTHENTICATED


def test_a_full_node_that_has_missed_the_log_gets_the_users_in_a_snapshot(site: Site) -> None:
    token, admin = site.add_user(ADA), site.add_user(Role("bob", is_admin=True))
    full = site.others(site.meta_leader())[0]
    fill(site, full)
    leader = site.meta_leader()
    missed = full.host.replicas[META_GROUP].log.last_index() + 1
    heal = site.cut(full, site.others(full))

    def change(**what: Any) -> None:
        site.ask(leader, admin, CHANGE_ACCESS, pb.ChangeAccessRequest(**what))

    change(revoke_token=pb.UserToken(user="ada"))
    for number in range(100):
        if all(n.host.replicas[META_GROUP].log.first_index() > missed for n in site.others(full)):
            break
        change(set_role=pb.Role(name="large", read_prefixes=[b"%4000d" % number] * 4))
        site.wait(0.3)
    else:
        raise AssertionError("the log was not compacted")
    change(remove_role="large")
    assert accepts(site, full, token)
    heal()
    site.wait(5.0)
    assert full.host.space.space is Space.NONE
    assert site.code_of(full, token, STATUS, pb.StatusRequest()) is Code.UNAUTHENTICATED


def test_a_node_stores_no_users_in_deleted_files_or_in_the_room_for_votes() -> None:
    space = SpaceMonitor(RESERVE_BYTES, "n1")
    space.record_measurement(RESERVE_BYTES // 3, log_has_space=True)
    assert (space.accepts_meta_entries, space.accepts_meta_snapshots) == (True, True)
    space.record_measurement(0, log_has_space=True)
    assert (space.accepts_meta_entries, space.accepts_meta_snapshots) == (True, False)
    space.record_measurement(0, log_has_space=False)
    assert not space.accepts_meta_entries
    space.record_measurement(2 * RESERVE_BYTES, log_has_space=True)
    space.record_missing_file("/data/log")
    assert (space.accepts_meta_entries, space.accepts_meta_snapshots) == (False, False)


def leave_no_room(site: Site, patch: pytest.MonkeyPatch, *nodes: SimulatedNode) -> None:
    patch.setattr(
        SpaceMonitor, "accepts_meta_entries", property(lambda each: each.space is not Space.NONE)
    )
    fill(site, *nodes)


def test_a_revoked_token_gets_nothing_forwarded_by_a_node_that_is_behind(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = site.add_user(ADA)
    behind = site.others(site.meta_leader())[0]
    leave_no_room(site, monkeypatch, behind)
    assert site.code_of(behind, token, PUT, WRITE) is Code.OK
    site.manage(lambda users: users.new_token("ada", revoke_others=True))
    assert accepts(site, behind, token)
    calls = ((GET, READ), (PUT, WRITE), (CHANGE_ACCESS, new_token_request(site.make_token())))
    assert [site.code_of(behind, token, *each) for each in calls] == [Code.UNAUTHENTICATED] * 3
    program = site.program(token)
    with pytest.raises(Unauthenticated):
        program.run(UserManager(program.kv).add("eve"))


def test_the_status_warns_of_a_node_that_cannot_follow_the_meta_group(site: Site) -> None:
    token = site.add_user(ADA)
    node = site.others(site.meta_leader())[0]

    def warnings() -> str:
        return " ".join(site.ask(node, token, STATUS, pb.StatusRequest()).warnings)

    site.wait(12.0)
    assert not warnings()
    heal = site.cut(node, site.others(node))
    site.wait(10.5)
    assert "may accept revoked tokens" in warnings()
    heal()
    site.wait(5.0)
    assert not warnings()


def test_a_new_token_works_at_once_although_the_executing_leader_lags(site: Site) -> None:
    token = site.add_user(ADA)
    meta_leader = site.meta_leader()
    executor = site.others(meta_leader)[0]
    site.cluster.network.link(meta_leader.name, executor.name).distance_s = 0.15
    site.wait(2.0)
    key = next(key_in(each).encode() for each in range(4) if site.leader(each) is executor)
    new = site.make_token()
    site.ask(meta_leader, token, CHANGE_ACCESS, new_token_request(new))
    assert executor.host.meta.access.user_of(new) is None
    # The call overtakes the news that the token is committed.
    site.cluster.network.link(meta_leader.name, executor.name).distance_s = 0.0
    assert site.code_of(meta_leader, new, GET, kv_pb2.GetRequest(key=key)) is Code.OK
    assert not site.logged("refused") + site.logged("wrong token")


def test_a_lagging_node_neither_refuses_nor_logs_a_new_token(site: Site) -> None:
    token = site.add_user(ADA)
    meta_leader = site.meta_leader()
    lagging = site.others(meta_leader)[0]
    site.cluster.network.link(meta_leader.name, lagging.name).distance_s = 0.35
    site.wait(2.0)
    new = site.make_token()
    site.ask(meta_leader, token, CHANGE_ACCESS, new_token_request(new))
    assert accepts(site, lagging, new)
    assert not site.logged("wrong token")


def test_a_call_that_an_older_node_forwards_without_the_token_is_served(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(user_clients, "forwarding_login", lambda user, _id: forwarding_login(user))
    token = site.add_user(ADA)
    assert site.code_of(site.others(site.leader(0))[0], token, PUT, WRITE) is Code.OK


def test_a_node_that_restarts_alone_after_a_power_cut_still_refuses_a_revoked_token(
    site: Site,
) -> None:
    token = site.add_user(ADA)
    nodes = site.cluster.nodes
    for node in nodes:
        node.engine.flush()
        node.engine.flush = lambda: None
    new = site.operator.run(site.users.new_token("ada", revoke_others=True))
    for node in nodes:
        node.crash()
    nodes[0].start()
    site.wait(7.0)
    assert nodes[0].host.meta.access.user_of(token) == "ada"
    assert (accepts(site, nodes[0], token), accepts(site, nodes[0], new)) == (False, True)


def test_a_node_that_restarts_serves_no_admin_before_it_knows_the_latest_users(site: Site) -> None:
    token = site.add_user(ADA)
    node = site.others(site.meta_leader())[0]
    node.kill()
    site.manage(lambda users: users.revoke_token("ada"))
    site.cut(node, site.others(node))
    node.start()
    site.until(lambda: node.is_up)
    scrub = Method(pb.ScrubRequest, pb.ScrubResponse), pb.ScrubRequest()
    site.wait(3.0)
    assert site.code_of(node, token, *scrub) is Code.UNAVAILABLE
    site.wait(3.0)
    assert site.code_of(node, token, *scrub) is Code.OK  # the manual's exception


def test_an_admin_call_that_waits_behind_its_own_revocation_changes_nothing(site: Site) -> None:
    token, other = site.add_user(ADA), site.add_user(Role("bob", is_admin=True))
    leader, own = site.meta_leader(), site.make_token()
    for each in (token, other):
        site.ask(leader, each, GET_ACCESS, pb.GetAccessRequest())

    async def race() -> None:
        revocation = pb.ChangeAccessRequest(revoke_token=pb.UserToken(user="ada"))
        first = asyncio.create_task(site.call(leader.name, other, CHANGE_ACCESS, revocation, 5.0))
        while not leader.host.replicas[META_GROUP].core.last_index > index:
            await asyncio.sleep(0.001)
        with pytest.raises(CallFailed) as refusal:
            await site.call(leader.name, token, CHANGE_ACCESS, new_token_request(own), 5.0)
        assert refusal.value.code is Code.UNAUTHENTICATED
        await first

    index = leader.host.replicas[META_GROUP].core.last_index
    for node in site.cluster.nodes:
        node.disk_speed.slowness = 50.0
    site.stranger.run(race())
    assert len(site.logged("admin call")[-1]["add_token.token_id"]) == 16  # it was admitted
    assert leader.host.meta.access.user_of(own) is None


def test_users_delete_keys_and_admins_revoke_tokens_when_all_disks_are_full(site: Site) -> None:
    token, nodes = site.add_user(ADA), site.cluster.nodes
    ada = site.program(token)
    ada.run(ada.kv.put_many({"a": "1", "b": "2", "c": "3"}))
    for node in nodes:
        site.fill_disk(node, RESERVE_BYTES * 3 // 4)
    site.until(lambda: all(node.host.space.space is Space.SHORT for node in nodes))
    assert ada.run(ada.kv.delete("a"))
    assert ada.run(ada.kv.delete_range(prefix="b")) == 1
    fill(site, *nodes)
    assert ada.run(ada.kv.get("c", consistency=Consistency.LINEARIZABLE)) == b"3"
    site.operator.run(site.users.revoke_token("ada"))
    assert not any(accepts(site, node, token) for node in nodes)


def test_an_admin_is_told_to_free_space_if_no_majority_can_store_a_revocation(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.add_user(ADA)
    leave_no_room(site, monkeypatch, *site.cluster.nodes)
    with pytest.raises(OutcomeUnknown, match="free space on the nodes"):
        site.operator.run(site.users.revoke_token("ada"))


def test_an_admin_whose_reply_is_lost_when_she_replaces_her_token_gets_the_new_one(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    ada, call = site.program(site.add_user(ADA)), SimulatedChannel.call

    async def lose_reply(channel: Any, method: Any, request: Any, timeout_s: float) -> Any:
        response = await call(channel, method, request, timeout_s)
        if method is CHANGE_ACCESS and not request.is_passed_on:
            await asyncio.sleep(0.5)
            raise CallFailed(Code.UNAVAILABLE, "the connection was lost")
        return response

    monkeypatch.setattr(SimulatedChannel, "call", lose_reply)
    with pytest.raises(TokenInDoubt) as doubt:
        ada.run(UserManager(ada.kv).new_token("ada", revoke_others=True))
    assert accepts(site, site.meta_leader(), doubt.value.token)
