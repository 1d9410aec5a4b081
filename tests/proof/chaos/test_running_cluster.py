"""What `kvstore chaos --endpoints` reports about a cluster that it did not start."""

import asyncio
import json
from functools import partial
from importlib.metadata import version

import pytest

from kvstore import AsyncClient
from kvstore.local import LocalCluster
from kvstore.proof.chaos import watcher
from kvstore.proof.judge.call import Feature
from kvstore.proof.judge.finding import Violation
from kvstore.proof.workloads import Workload, coordination, lifetime
from kvstore.proof.workloads.counter import CounterWorkload
from kvstore.proof.workloads.mixed import workload as mixed

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def node():
    with LocalCluster(1, partitions=1) as cluster:
        yield cluster


@pytest.fixture
def chaos(command, node, tmp_path):
    """Runs chaos in this process, and returns its exit code and its verdict.json."""

    def run(*words):
        done = command(
            *("chaos", "--endpoints", node.endpoints, "--report", str(tmp_path / "run")),
            *("--seed", "1", "--duration", "1", "--rate", "100", *words),
        )
        return done.code, json.loads((tmp_path / "run/verdict.json").read_text())

    return run


def test_the_report_names_the_versions_and_what_was_left_out(chaos, tmp_path):
    code, verdict = chaos("--workload", "counter", "--nodes=3", "--fault-duration", "5")
    assert code == 0
    assert verdict["node_versions"] == {"n1": [version("kvstore")]}
    faults, nodes, duration = verdict["omitted"]
    assert "leader-kill" in faults
    assert faults.endswith("faults need --i-own-this-cluster")
    assert nodes == "ignoring --nodes: the running cluster determines the number of nodes"
    assert duration == "ignoring --fault-duration: the run injects no faults"
    page = (tmp_path / "run/report.html").read_text()
    assert f"Node versions: {version('kvstore')} (n1)" in page
    assert nodes in page


def test_elections_that_the_owner_may_have_caused_are_no_trouble(chaos, monkeypatch):
    monkeypatch.setattr(watcher, "count_needless_elections", lambda _before, _now: 10)
    code, verdict = chaos("--workload", "counter")
    assert (code, verdict["run"]["trouble"]) == (0, None)


def test_a_violation_in_the_final_reads_is_reported(chaos, monkeypatch):
    async def read_back(_workload, _session, _key):
        raise Violation("a guarantee", "the final read is wrong")

    monkeypatch.setattr(CounterWorkload, "read_back", read_back)
    code, verdict = chaos("--workload", "counter")
    assert (code, verdict["findings"][0]["detail"]) == (1, "the final read is wrong")


@pytest.mark.parametrize("method", ["step", "read_back"])
def test_an_exception_in_a_workload_is_reported(chaos, monkeypatch, tmp_path, method):
    original = getattr(CounterWorkload, method)

    async def parse_garbage(*arguments):
        await original(*arguments)
        int(b"garbage")

    monkeypatch.setattr(CounterWorkload, method, parse_garbage)
    code, verdict = chaos("--workload", "counter")
    assert code == 3
    assert verdict["run"]["trouble"].startswith("the workload counter raised ValueError(")
    assert (tmp_path / "run/report.html").is_file()


def test_keys_that_expire_early_are_a_violation(chaos, monkeypatch):
    put = AsyncClient.put

    async def put_briefly(client, key, value, *, ttl=None, **options):
        revision = await put(client, key, value, ttl=ttl and 0.001, **options)
        await asyncio.sleep(0.005)
        return revision

    monkeypatch.setattr(AsyncClient, "put", put_briefly)
    monkeypatch.setattr(lifetime, "TTL_S", (600, 600))  # longer than any delay of a busy machine
    monkeypatch.setattr(lifetime, "FOLLOW_SHARE", 0)
    code, verdict = chaos("--workload", "lifetime", "--clients", "1", "--duration", "2")
    assert (code, verdict["findings"][0]["promise"]) == (1, "no key expires early")


def test_a_single_client_runs_elections(chaos, monkeypatch):
    async def run(_election, _members, _step_s_max):
        raise Violation("a guarantee", "an election has run")

    monkeypatch.setattr(coordination._Election, "run", run)
    code, verdict = chaos("--workload", "coordination", "--clients", "1")
    assert (code, verdict["findings"][0]["detail"]) == (1, "an election has run")


def test_an_election_with_slow_probes_is_reported_as_not_checked(chaos, monkeypatch):
    run = coordination._Election.run
    monkeypatch.setattr(coordination, "_PROBE_S_MAX", 0.05)  # less than the pause between probes
    monkeypatch.setattr(coordination._Election, "run", lambda self, each, _: run(self, each, 0.5))
    _code, verdict = chaos("--workload", "coordination", "--clients", "1")
    assert "coordination recovers: the cluster responded too slowly for " in verdict["notes"][0]


def test_the_verdict_names_the_check_of_ttls(chaos, monkeypatch):
    monkeypatch.setattr(lifetime, "TTL_S", (600, 600))  # longer than any delay of a busy machine
    monkeypatch.setattr(lifetime, "FOLLOW_SHARE", 0)
    monkeypatch.setattr(lifetime.TtlWorkload, "read_back", Workload.read_back)  # at once
    code, verdict = chaos("--workload", "lifetime", "--clients", "1", "--duration", "2")
    (result,) = [each for each in verdict["promises"] if each["promise"] == "no key expires early"]
    assert (code, result["verdict"]) == (0, "fine")
    assert result["operations"] >= result["objects"] > 0


def test_a_run_in_a_users_cluster_takes_no_backup_and_no_snapshot(chaos, monkeypatch):
    """Backups read the user's keys too, and snapshots pause the user's writes."""
    used = set()

    async def note(feature, _actor):
        used.add(feature)

    for feature in mixed.FEATURE_ACTIONS:
        monkeypatch.setitem(mixed.FEATURE_ACTIONS, feature, partial(note, feature))
    monkeypatch.setattr(mixed, "_PHASE_FEATURES", (len(Feature),))
    monkeypatch.setattr(mixed, "_ACTORS", (50,))
    chaos("--workload", "mixed", "--duration", "2")
    assert used
    assert not used & {Feature.BACKUP, Feature.CLUSTER_BACKUP, Feature.SNAPSHOT}
