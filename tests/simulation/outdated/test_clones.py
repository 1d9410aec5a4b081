"""A clone of all volumes runs as a second cluster, with the id and the addresses of the first."""

import pytest

from tests.simulation.careless.site import a_site
from tests.simulation.outdated.volumes import (
    clone_all_volumes,
    get,
    has_kept_its_data,
    is_outdated,
    put,
    start_with_old_value,
)
from tests.simulation.seeds import check_runs_until_one_has, has_three_replicas


def assert_undisturbed(site, value):
    site.wait(20.0)  # longer than a witness without a leader waits
    assert all(each.running and has_kept_its_data(each) for each in site.machines)
    assert not any(map(is_outdated, site.machines))
    assert not [line for line in site.log if "may have been lost" in line["event"]]
    assert get(site) == value


@pytest.mark.parametrize("is_idle", [False, True], ids=["written to", "idle"])
@pytest.mark.parametrize("nodes", [3, 5])
def test_stopping_a_clone_node_by_node_leaves_the_original_alone(nodes, is_idle):
    with a_site(nodes=nodes, partitions=2) as site:
        start_with_old_value(site)
        *others, _last = clone_all_volumes(site)
        if not is_idle:
            put(site, "new")
        for clone in others:
            site.stop(clone)
            site.wait(3.0)
        assert_undisturbed(site, "old" if is_idle else "new")


@pytest.mark.parametrize("restarted", range(3))
def test_a_node_may_restart_while_the_last_node_of_a_clone_calls_it(restarted):
    with a_site(partitions=2) as site:
        start_with_old_value(site)
        _last, *others = clone_all_volumes(site)
        put(site, "new")
        for clone in others:
            clone.kill()
        site.wait(5.0)
        site.stop(site.machines[restarted])
        site.wait(5.0)
        site.start()
        assert_undisturbed(site, "new")


def test_a_clone_that_lacks_a_node_keeps_serving_too():
    with a_site(partitions=2) as site:
        start_with_old_value(site)
        *others, stopped = clone_all_volumes(site)
        put(site, "new")
        stopped.kill()
        assert_undisturbed(site, "new")
        program = site.program_at(*others, timeout_s=30)
        assert program.run(program.kv.get("key")) == b"staging"


def test_a_run_with_a_cloned_cluster_violates_no_invariant():
    check_runs_until_one_has("cloned cluster", has_three_replicas, busy=False)
