"""What WATCH and subscriptions cost a Redis gateway in requests and log entries."""

from collections import Counter

import pytest

from tests.simulation.gateways.site import Gateway, a_stage_for_gateways

ROUNDS = 10


@pytest.fixture
def stage():
    with a_stage_for_gateways(partitions=2) as stage:
        yield stage


def cost_of(gateway, action):
    """Returns the reads and writes ("Batch"), polls ("Events") and log entries of `action`."""

    def entries():
        return sum(x.core.commit for x in gateway.stage.cluster.nodes[0].host.replicas.values())

    gateway.stage.wait(0.1)
    sent, before = len(gateway.program.sent), entries()
    action()
    gateway.stage.wait(0.1)
    names = (type(each[-1]).__name__ for each in gateway.program.sent[sent:])
    return Counter(each.removesuffix("Request") for each in names) + Counter(
        entries=entries() - before
    )


def test_watching_absent_keys_costs_one_more_read_and_no_poll(stage):
    gateway = Gateway(stage)
    watch = "WATCH " + " ".join(f"{{a}}{n}" for n in range(10))

    def transact():
        for _ in range(ROUNDS):
            assert gateway.ask(watch, "MULTI", "SET {a} 1", "EXEC") == ["OK"]

    transact()
    absent = cost_of(gateway, transact)
    gateway.ask(*(f"SET {{a}}{n} 1" for n in range(10)))
    present = cost_of(gateway, transact)
    assert absent["Events"] <= 2  # to keep the history
    assert absent["Batch"] <= present["Batch"] + ROUNDS + 2


def test_exec_looks_up_all_absent_keys_of_a_written_partition_at_once(stage):
    gateway, other = Gateway(stage), Gateway(stage)
    gateway.ask("WATCH " + " ".join(f"{{a}}{n}" for n in range(10)))
    other.ask("SET {a}5x 1")
    assert cost_of(gateway, lambda: gateway.ask("MULTI", "SET {a} 1", "EXEC"))["Events"] <= 2
    assert other.ask("GET {a}") == "1"


@pytest.mark.parametrize("kind", ["", "P", "S"])
def test_a_pipeline_of_subscriptions_shares_its_writes(stage, kind):
    gateway = Gateway(stage)
    for verb, count in ("SUBSCRIBE", 50), ("UNSUBSCRIBE", 0):
        lines = [f"{kind}{verb} c{n}" for n in range(50)]

        def run(lines=lines, count=count):
            assert gateway.ask(*lines)[1:] == ["c49", count]

        cost = cost_of(gateway, run)
        assert cost["Batch"] <= 6
        assert cost["entries"] <= 2  # one begins the history


def test_subscriptions_do_not_wake_the_watch_for_messages(stage):
    gateway, other = Gateway(stage), Gateway(stage)
    listener = gateway.subscribe("*")

    def come_and_go():
        for _ in range(ROUNDS):
            other.ask("SUBSCRIBE reply", "UNSUBSCRIBE reply")

    assert cost_of(gateway, come_and_go)["Events"] == 0
    other.ask("PUBLISH news 1")
    stage.wait(0.1)
    assert listener.messages() == [("news", "1")]
