"""On a healthy cluster, every command that does not block by its nature gets a reply, whatever the
nodes' settings and limits are."""

from contextlib import contextmanager
from functools import partial

import pytest

from kvstore.client.admin.read_only import set_read_only
from kvstore.datatools.mirror.ownership import Role as ReadOnlyRole
from kvstore.security.access import Role
from kvstore.server.storage.apply.changes import WORK_BYTES_MAX
from tests.simulation.access.site import a_site
from tests.simulation.gateways.site import LARGE, Connection, Gateway, a_stage_for_gateways
from tests.simulation.gateways.test_tracking_users import EVERYTHING, GatewayWithUsers

REPLY_S = 10.0
"""On a full disk, a watch fails only at the gateway's timeout."""
DATA = (
    "MSET a 1 b 2",
    "SET brief 1 PX 3000",
    f"RPUSH list {LARGE}1 {LARGE}2 {LARGE}3 4 5 6",
    "ZADD sorted 1 a 2 b",
    "XADD log 1 f v",
    "XGROUP CREATE log g 0",
)
REQUESTS = (
    "GET a",
    "MGET a b c brief; TTL brief",
    "SET c 1; INCR a; MSET a 1 b 2",
    "EXPIRE a 100; TTL a",
    "MULTI; GET a; INCR b; PUBLISH news 1; EXEC",
    "WATCH a absent; MULTI; GET b; EXEC",
    "WATCH absent; MULTI; KEYS *; SET c 1; EXEC",
    "COPY list copy; LRANGE copy 0 0",
    "RPUSH long" + f" {LARGE}" * 100,
    "BLPOP empty 1",
    "BRPOP list 1",
    "BRPOP list 0",
    "BLMOVE list other RIGHT LEFT 0",
    "BZPOPMIN sorted 1",
    "XREAD BLOCK 1000 STREAMS log $",
    "XREADGROUP GROUP g c BLOCK 1000 STREAMS log >",
    "HELLO 3; SUBSCRIBE news; PUBSUB NUMSUB news; PUBSUB CHANNELS; UNSUBSCRIBE",
    "PSUBSCRIBE *; PUNSUBSCRIBE",
    "SSUBSCRIBE news",
    "PUBLISH news 1",
    "HELLO 3; CLIENT TRACKING ON; GET a; CLIENT TRACKING OFF; CLIENT TRACKING ON BCAST",
    "KEYS *; SCAN 0; DBSIZE; RANDOMKEY",
    "INFO everything",
    "AUTH wrong",
    "SCRIPT EXISTS " + "0" * 40 + "; SCRIPT FLUSH",
    "CONFIG SET notify-keyspace-events KEAm; GET absent; SET c 2",
    "SUBSCRIBE __keyevent@0__:expired",
    "DEL b; FLUSHDB; FLUSHALL",
)
"""Requests on each path of the gateway that waits or retries."""
SMALLEST_LIMITS = {
    "memory_bytes": 256 << 20,
    "history_s": 1,
    "history_bytes": 1 << 20,
    "pending_bytes_max": 16 << 20,
    "pending_requests_max": 16,
    "inflight_bytes_max": 1 << 20,
    "inflight_messages_max": 1,
}


@contextmanager
def with_settings(change=lambda _stage, _kv: None, **settings):
    """Yields a gateway with `DATA`, and the lines that log in, once `change` has been made."""
    with a_stage_for_gateways(partitions=4, **settings) as stage:
        gateway = Gateway(stage)
        gateway.ask(*DATA)
        change(stage, stage.program())
        yield gateway, []


@contextmanager
def with_role(role, *, is_revoked=False):
    with a_site(commit_log_segment_bytes=1 << 20) as site:
        gateway = GatewayWithUsers(site)
        everything = site.add_user(Role("all", read=EVERYTHING, write=EVERYTHING))
        gateway.log_in(everything, *DATA)
        login = f"AUTH {site.add_user(role)}"
        if is_revoked:
            logged_in = [gateway.connect() for _ in REQUESTS]
            for each in logged_in:
                gateway.program.run(each.ask(login))
            gateway.connect = logged_in.pop
            site.manage(lambda users: users.remove(role.name))
        yield gateway, [] if is_revoked else [login]


def fill_disks(free_bytes, stage, _program):
    for node in stage.cluster.nodes:
        node.files.capacity_bytes = node.files.used_bytes + free_bytes
    stage.wait(5)


def freeze(role, _stage, program):
    entry = role.entry(b"redis/", "moved")
    program.run(set_read_only(program.kv, entry.prefix, owner=entry.owner, reason=entry.reason))


def drop_history_of_a_leader(stage, program):
    partition = program.run(program.kv.locate("redis/{channels}/")).partition
    node = stage.leader(partition)
    node.crash()
    node.settings = node.settings.model_copy(update={"history_s": 0})
    node.start()
    stage.wait(5)
    stage.transfer(partition, node)


def use_up_snapshots(_stage, program):
    for _ in range(16):
        program.run(program.kv.snapshot(timeout_s=30).__aenter__())


with_a_reserve = partial(with_settings, disk_reserve_bytes=1 << 20)
CLUSTERS = {
    "defaults": with_settings,
    "no history": partial(with_settings, history_s=0),
    "a leader without history": partial(with_settings, drop_history_of_a_leader),
    "smallest limits": partial(with_settings, **SMALLEST_LIMITS),
    "tiny values": partial(with_settings, value_bytes_max=1),
    "previous level": partial(with_settings, old_nodes=["n1"]),
    "no snapshots left": partial(with_settings, use_up_snapshots),
    "short of space": partial(with_a_reserve, partial(fill_disks, 800 << 10)),
    "no space": partial(with_a_reserve, partial(fill_disks, 100 << 10)),
    "standby": partial(with_settings, partial(freeze, ReadOnlyRole.STANDBY)),
    "restore": partial(with_settings, partial(freeze, ReadOnlyRole.RESTORE)),
    "reader": partial(with_role, Role("user", read=EVERYTHING)),
    "writer": partial(with_role, Role("user", write=EVERYTHING)),
    "one database": partial(with_role, Role("user", read=(b"redis/0/",), write=(b"redis/0/",))),
    "no rights": partial(with_role, Role("user")),
    "revoked": partial(with_role, Role("user", read=EVERYTHING), is_revoked=True),
}


def reply_in_time(connection: Connection, gateway: Gateway, line: str):
    """Returns the reply to `line`, or the text "no reply"."""
    stage, task = gateway.stage, gateway.program.start(connection.ask(line))
    until_s = stage.cluster.now_s + REPLY_S
    stage.until(lambda: task.done() or stage.cluster.now_s > until_s)
    return task.result() if task.done() else "no reply"


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_every_command_gets_a_reply(cluster):
    unanswered = []
    with CLUSTERS[cluster]() as (gateway, login):
        for request in REQUESTS:
            if cluster == "tiny values" and request.endswith(" 0"):
                continue  # the list could not be stored, so these block by their nature
            connection = gateway.connect()
            for line in [*login, *request.split("; ")]:
                reply = reply_in_time(connection, gateway, line)
                if reply == "no reply" or "internal error" in str(reply):
                    unanswered.append((line[:40], reply))
                    break
            gateway.program.loop.call_soon(connection.close)
    assert not unanswered


@pytest.mark.parametrize("cluster", ["no history", "a leader without history"])
@pytest.mark.parametrize("is_a_follower_down", [False, True])
def test_subscribe_names_the_setting_that_turns_watches_off(cluster, is_a_follower_down):
    with CLUSTERS[cluster]() as (gateway, _login):
        stage, program = gateway.stage, gateway.program
        if is_a_follower_down:
            partition = program.run(program.kv.locate("redis/{channels}/")).partition
            stage.others(stage.leader(partition))[0].crash()
            stage.wait(3)
        do_all_refuse = cluster == "no history" and not is_a_follower_down
        for _ in range(3):
            began_s = stage.cluster.now_s
            assert "history-s" in gateway.ask("SUBSCRIBE news")
            assert stage.cluster.now_s - began_s < (2 if do_all_refuse else REPLY_S)


def test_a_transaction_that_rewrites_too_much_is_refused():
    names = [f"{{report}}:{number}" for number in range(34)]
    with a_stage_for_gateways(partitions=1, nodes=1, commit_log_segment_bytes=8 << 20) as stage:
        gateway = Gateway(stage)
        values = {f"redis/0/{name}": bytes(1_000_000) for name in names}
        gateway.program.run(gateway.program.kv.put_many(values))
        reply = gateway.ask("MULTI", *(f"EXPIRE {name} 3600" for name in names), "EXEC")
        assert reply.startswith("-ERR")
        assert f"{WORK_BYTES_MAX >> 20} MiB" in reply
        assert gateway.ask(f"TTL {names[0]}") == -1


@pytest.mark.parametrize("wait", ["BLPOP jobs 0", "BLPOP jobs 50"])
def test_a_push_through_another_gateway_wakes_a_waiter_without_a_history(wait):
    with a_stage_for_gateways(partitions=2, history_s=0) as stage:
        worker, sender = Gateway(stage), Gateway(stage)
        waiting = worker.start(wait)
        stage.wait(7)
        sender.ask("RPUSH jobs a")
        stage.wait(1)
        assert waiting.result() == ["jobs", "a"]


@pytest.mark.parametrize("role", ReadOnlyRole)
def test_an_idle_worker_learns_that_it_was_left_behind_but_sits_out_a_restore(role):
    with with_settings() as (gateway, _login):
        stage = gateway.stage
        pop, read = (
            gateway.program.start(gateway.connect().ask(line))
            for line in ("BRPOP empty 0", "XREAD BLOCK 0 STREAMS log $")
        )
        stage.wait(3)
        freeze(role, stage, stage.program())
        stage.wait(REPLY_S)
        assert not read.done()
        if role in (ReadOnlyRole.RESTORE, ReadOnlyRole.PAUSE):
            assert not pop.done()
        else:
            assert pop.result().startswith("-READONLY")
