"""CLIENT TRACKING beside the other features of the gateway, on a simulated cluster."""

import asyncio

import pytest

from kvstore import DeadlineExceeded
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.server.limits import SUBSCRIBER_BYTES_MAX
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.simulation.gateways import faults
from tests.simulation.gateways.caches import TrackingConnection
from tests.simulation.gateways.site import Gateway, a_stage_for_gateways

ALL = None
"""The invalidation of all keys."""


class Client:
    """A connection that the test drives step by step."""

    def __init__(self, gateway, *lines):
        async def connect():
            return TrackingConnection(gateway)

        self.program, self._stage = gateway.program, gateway.stage
        self.connection = self.program.run(connect())
        if lines:
            self.ask(*lines)

    def ask(self, *lines):
        return self.program.run(self.connection.ask(*lines))

    def invalidated(self, within_s=0.3):
        """Returns the names, or ALL, that have arrived since the last call."""
        self._stage.wait(within_s)
        found = [name for names in self.connection.invalidations for name in names or [ALL]]
        self.connection.invalidations.clear()
        return found


def tracking(gateway, options="", *lines):
    return Client(gateway, "HELLO 3", f"CLIENT TRACKING ON {options}", *lines)


@pytest.fixture
def stage():
    with a_stage_for_gateways(partitions=4) as stage:
        yield stage


def test_every_kind_of_change_invalidates_once(stage):
    gateway, other = Gateway(stage), Gateway(stage)
    other.ask("RPUSH list a~ b~ c~ d~", "MSET a 1 b 1 c 1", "SET brief 1 EX 2")
    client = tracking(gateway, "", "MGET a b c d brief", "LINDEX list 1")
    assert client.invalidated() == []
    for write, names in [
        ("SET a 2", ["a"]),
        ("SET a 3", []),
        ("LSET list 1 e~", ["list"]),
        ("RENAME b d", ["b", "d"]),
    ]:
        other.ask(write)
        assert sorted(client.invalidated()) == names
    assert client.invalidated(2) == ["brief"]
    other.ask("FLUSHDB")
    assert client.invalidated() == ["c"]
    client.ask("GET a")
    other.program.run(other.program.kv.put("redis/0/a", "native"))
    assert client.invalidated() == ["a"]


@pytest.mark.parametrize(
    ("pipeline", "arrivals"),
    [
        (("SET a 2", "GET page", "GET page"), ["OK", ["a"], "x", "x"]),
        (("GET page", "SET a 2", "SET b 2", "GET page"), ["x", "OK", ["a"], "OK", "x"]),
        (("SET a 2", "GET page", "SET a 3"), ["OK", ["a"], "x", "OK", ["a"]]),
        (("SET a 2", "GET a"), ["OK", ["a"], "2", ["a"]]),
    ],
)
def test_an_own_write_in_a_pipeline_invalidates_right_after_its_reply(stage, pipeline, arrivals):
    client = tracking(Gateway(stage), "", "MSET a 1 page x")
    stage.wait(1.0)
    client.ask("GET a")
    client.invalidated()
    arrived = []
    client.connection.on_invalidation = arrived.append
    client.connection.on_replies.extend([arrived.append] * len(pipeline))
    client.ask(*pipeline)
    assert arrived == arrivals


def test_a_change_during_a_read_is_announced_after_its_reply(stage):
    gateway, other = Gateway(stage), Gateway(stage)
    client = tracking(gateway, "", "GET key")
    client.connection.on_replies.append(lambda _reply: client.connection.invalidations.clear())
    reading = gateway.program.start(client.connection.ask("XREAD BLOCK 500 STREAMS events 5"))
    stage.wait(0.1)
    other.ask("XADD events 1 field value")
    assert stage.result(reading) is None
    assert client.invalidated() == ["events"]


def test_a_blocked_connection_gets_its_invalidations(stage):
    gateway = Gateway(stage)
    client = tracking(gateway, "", "GET key")
    gateway.program.start(client.connection.ask("BLPOP queue 0"))
    stage.wait(0.1)
    gateway.ask("SET key 1")
    assert client.invalidated() == ["key"]


@pytest.mark.parametrize("options", ["NOLOOP", "NOLOOP BCAST"])
def test_noloop_drops_only_the_echoes_of_own_writes(stage, options):
    gateway, other = Gateway(stage), Gateway(stage, 0.002)
    client = tracking(gateway, options, "MGET a b c d {x}1 {x}2")
    for write in "SET a 1", "INCR a", "MSET a 1 b 1 c 1 d 1", "MSET {x}1 1 {x}2 1", "DEL a":
        client.ask(write)
        assert client.invalidated() == []
    writes = [other.start("INCR a"), gateway.start("INCR b")]
    client.ask("INCR b", "INCR a")
    assert all(map(stage.result, writes))
    assert set(client.invalidated()) == {"a", "b"}


def record_order(client, name, order):
    """Appends `name` to `order` for the client's next reply, and for each of its invalidations."""
    client.connection.on_replies.append(lambda _reply: order.append(f"{name} reply"))
    client.connection.on_invalidation = lambda _names: order.append(f"{name} invalidation")


@pytest.mark.parametrize("write", ["SET a 1", "INCR a", "MSET a 1 b 1 c 1"])
def test_a_listener_hears_of_a_write_once_and_after_the_writers_reply(stage, write):
    gateway, order = Gateway(stage), []
    listener, writer = tracking(gateway, "BCAST"), Client(gateway, "PING")
    record_order(listener, "listener's", order)
    record_order(writer, "writer's", order)
    writer.ask(write)
    stage.wait(2)
    assert order == ["writer's reply", "listener's invalidation"]


@pytest.mark.parametrize("options", ["NOLOOP", "NOLOOP BCAST"])
def test_writers_that_share_a_transaction_get_an_invalidation_after_their_replies(stage, options):
    gateway, orders = Gateway(stage), [[], [], []]
    clients = [tracking(gateway, options, "GET key") for _ in orders]
    for client, order in zip(clients, orders, strict=True):
        record_order(client, "own", order)
        gateway.program.start(client.connection.ask("SETEX key 3600 value"))
    stage.wait(0.3)
    assert gateway.server.shared.statistics.transactions < len(clients)
    assert [order[-1] for order in orders] == ["own invalidation"] * len(clients)


@pytest.mark.parametrize("options", ["NOLOOP", "NOLOOP BCAST"])
@pytest.mark.parametrize("is_first", [True, False], ids=["tracked first", "tracked last"])
def test_noloop_hides_no_untracked_write_in_a_shared_transaction(stage, options, is_first):
    gateway = Gateway(stage)
    cached, plain = tracking(gateway, options, "GET key"), Client(gateway, "PING")
    before = gateway.server.shared.statistics.transactions
    for client in (cached, plain) if is_first else (plain, cached):
        gateway.program.start(client.connection.ask("APPEND key x"))
    assert "key" in cached.invalidated()
    assert gateway.server.shared.statistics.transactions == before + 1


def test_a_writer_hears_nothing_of_a_key_that_it_does_not_track(stage):
    gateway = Gateway(stage)
    client = tracking(gateway)
    popping = gateway.start("BLPOP queue 0")
    stage.wait(0.1)
    client.ask("RPUSH queue job")
    assert stage.result(popping) == ["queue", "job"]
    assert client.invalidated() == []


def test_a_writer_that_reads_no_replies_delays_an_invalidation_by_a_second_at_most(stage):
    gateway = Gateway(stage)
    listener, writer = tracking(gateway, "BCAST"), Client(gateway, "PING")
    writer.connection.protocol.pause_writing()
    gateway.program.start(writer.connection.ask("SET key 1"))
    assert listener.invalidated(1.1) == ["key"]


def test_client_caching_applies_to_one_command_or_one_transaction(stage):
    gateway = Gateway(stage)
    transaction = "MULTI", "GET c", "GET d", "EXEC"
    lines = "CLIENT CACHING {}", "GET a", "GET b", "CLIENT CACHING {}", *transaction, "GET e"
    opted_in = tracking(gateway, "OPTIN", *(each.format("yes") for each in lines))
    opted_out = tracking(gateway, "OPTOUT", *(each.format("no") for each in lines))
    opted_out.ask("CLIENT CACHING no", "NONSENSE", "GET f")
    opted_out.ask("MULTI", "CLIENT CACHING no", "EXEC", "GET g")
    gateway.ask("MSET a 1 b 1 c 1 d 1 e 1 f 1 g 1")
    assert opted_in.invalidated() == ["a", "c", "d"]
    assert opted_out.invalidated() == ["b", "e", "f", "g"]


def test_reads_in_other_databases_are_tracked_once_those_are_watched(stage):
    gateway, other = Gateway(stage), Gateway(stage)
    client, read = tracking(gateway), ("MULTI", "SELECT 3", "GET key", "SELECT 0", "EXEC")
    client.ask(*read)
    assert client.invalidated() == ["key"]
    client.ask(*read)
    assert client.invalidated() == []
    other.ask("SELECT 3", "SET key 1")
    assert client.invalidated() == ["key"]


def test_reads_before_a_queued_client_tracking_has_run_are_not_cached(stage):
    client = Client(Gateway(stage), "HELLO 3", "MULTI", "CLIENT TRACKING ON", "GET key", "EXEC")
    assert client.invalidated(2) == [ALL]


def test_without_a_history_reads_succeed_and_are_invalidated_at_once():
    with a_stage_for_gateways(partitions=2, history_s=0) as stage:
        gateway = Gateway(stage)
        gateway.ask("SET key 1")
        client, broadcast = tracking(gateway), tracking(gateway, "BCAST")
        for _ in range(2):
            assert client.ask("GET key") == "1"
            assert client.invalidated(0) == ["key"]
            assert ALL in broadcast.invalidated(1.1)
            stage.wait(6)


def test_without_a_history_a_resp2_client_gets_its_invalidations():
    with a_stage_for_gateways(partitions=2, history_s=0) as stage:
        gateway = Gateway(stage)
        listener = Client(gateway)
        redirect = f"CLIENT TRACKING ON REDIRECT {listener.ask('CLIENT ID')}"
        assert listener.ask("SUBSCRIBE __redis__:invalidate")[0] == "subscribe"
        Client(gateway, redirect, "GET key")
        assert listener.invalidated() == ["key"]


@pytest.mark.parametrize("fault", [faults.lost_requests, faults.lost_responses])
def test_a_cut_off_gateway_empties_the_caches_and_recovers(stage, fault):
    gateway = Gateway(stage, timeout_s=1)
    client = tracking(gateway, "", "GET key")
    assert client.invalidated(6) == []
    for _ in fault(stage, gateway, None):
        assert client.invalidated(2) == [ALL]
    stage.wait(6)
    client.ask("GET key")
    assert client.invalidated() == []


def test_a_leader_that_hangs_delays_no_invalidation_beyond_two_timeouts(stage):
    gateway, other = Gateway(stage, timeout_s=2), Gateway(stage)
    keys = [f"key{number}" for number in range(12)]
    client = tracking(gateway, "", f"MGET {' '.join(keys)}")
    for _ in faults.paused_node(stage, gateway, stage.leader(0)):
        assert other.ask(f"MSET {' 1 '.join(keys)} 1") == "OK"
        assert (found := client.invalidated(4)) == [ALL] or set(found) >= set(keys)


@pytest.mark.parametrize("last", ["CLIENT TRACKING OFF", "RESET", "QUIT"])
def test_only_a_tracking_connection_makes_the_gateway_watch(stage, last):
    gateway = Gateway(stage)

    def watches():
        gateway.program.sent.clear()
        stage.wait(5)
        return any(isinstance(each, kv_pb2.EventsRequest) for _node, each in gateway.program.sent)

    assert not watches()
    client = tracking(gateway, "BCAST")
    assert watches()
    client.ask(last)
    assert not watches()


def test_a_watch_that_fails_just_as_tracking_ends_does_not_start_again(stage, monkeypatch):
    gateway, checks = Gateway(stage), []
    tracking(gateway)
    (session,) = [each for each in gateway.server.shared.sessions.values() if each.tracker]

    async def fail(watch):
        checks.append(watch)
        asyncio.get_running_loop().call_soon(session.stop_tracking)
        raise DeadlineExceeded("the watch is behind")

    monkeypatch.setattr(gateway_hooks, "catch_up", fail)
    stage.wait(4)
    assert len(checks) == 1


def test_redirect_does_not_reach_a_connection_of_another_gateway(stage):
    one, other = Gateway(stage), Gateway(stage)
    listener, _stranger = Client(one), Client(other)
    reply = Client(other).ask(f"CLIENT TRACKING ON REDIRECT {listener.ask('CLIENT ID')}")
    assert reply.startswith("-ERR The client ID you want redirect to does not exist")


def test_invalidations_from_before_the_subscription_empty_the_cache(stage):
    gateway = Gateway(stage)
    client = Client(gateway)
    client.ask(f"CLIENT TRACKING ON BCAST REDIRECT {client.ask('CLIENT ID')}")
    gateway.ask("SET key 1")
    client.ask("SUBSCRIBE __redis__:invalidate")
    assert client.invalidated(3) == [ALL]


def test_a_client_that_stops_reading_is_disconnected(stage):
    gateway = Gateway(stage)
    client = tracking(gateway, "BCAST")
    client.connection.unread_bytes = SUBSCRIBER_BYTES_MAX + 1
    assert gateway.ask("SET key 1") == "OK"
    assert client.invalidated() == []
    assert client.connection.is_closed
    assert "tracking_clients:0" in gateway.ask("INFO clients")
