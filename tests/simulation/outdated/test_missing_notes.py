"""Rollbacks after which the nodes' notes are incomplete, or are from another recovery."""

import pytest

from kvstore.client.admin.access import UserManager
from kvstore.server.node.datadir.checksummed_file import decode_with_checksum, encode_with_checksum
from tests.simulation.careless.site import a_site
from tests.simulation.outdated.volumes import (
    SAVED_S,
    is_asked,
    put,
    recover_from_rollback,
    roll_back,
    snapshot,
    start_with_old_value,
)

WATERMARKS = "/data/log/watermarks"


def go_on_without_the_first(site, between, clock_step_ms=0):
    """Rolls all nodes but the first back to before `between`, and starts them."""
    older = site.machines[1:]
    volumes = [snapshot(each) for each in older]
    between()
    site.wait(SAVED_S)
    for machine in site.machines:
        machine.kill()
    site.wait(1.0)
    for machine, volume in zip(older, volumes, strict=True):
        roll_back(machine, volume)
        machine.wall_offset_ms += clock_step_ms
    site.start(*older)
    site.admin = site.program(timeout_s=30)
    return older


def is_asked_with_the_first(site):
    site.wait(SAVED_S)
    site.machines[0].start()
    return is_asked(site)


def test_a_write_counts_although_the_clocks_were_put_back_with_the_volumes():
    with a_site(partitions=1) as site:
        start_with_old_value(site)

        def restart_and_write():
            site.wait(100.0)
            for machine in site.machines:
                site.stop(machine)
                machine.start()
                site.heal()
            put(site, "new")

        go_on_without_the_first(site, restart_and_write, clock_step_ms=-100_000)
        put(site, "after")
        assert is_asked_with_the_first(site)


@pytest.mark.parametrize("cause", ["an older release", "many restarts"])
def test_a_removal_of_a_user_counts_although_the_fork_is_forgotten(cause):
    with a_site(partitions=1) as site:
        start_with_old_value(site)
        site.admin.run(UserManager(site.admin.kv).add("eve"))
        site.wait(SAVED_S)

        def add_a_user():
            site.admin.run(UserManager(site.admin.kv).add("ada"))
            for _ in range(100):  # so that the watermarks stay ahead of the older logs
                site.admin.run(site.admin.kv.delete("absent"))

        older = go_on_without_the_first(site, add_a_user)
        site.admin.run(UserManager(site.admin.kv).remove("eve"))
        for _ in range(8 if cause == "many restarts" else 1):
            for machine in older:
                site.stop(machine)
                fields = decode_with_checksum(machine.files.contents(WATERMARKS))
                if cause == "an older release":
                    del fields["starts"]
                machine.files.replace(WATERMARKS, encode_with_checksum(fields))
            site.start(*older)
            site.wait(SAVED_S)
        assert is_asked_with_the_first(site)


def test_a_write_counts_although_its_partition_has_since_moved_in_a_snapshot():
    with a_site(nodes=5, partitions=1, replicas=3) as site:
        start_with_old_value(site)
        older = go_on_without_the_first(site, lambda: put(site, "new"))
        put(site, "after")
        holders = site.admin.run(site.admin.kv.cluster_map()).replicas_of(0)
        assert site.machines[0].replica_id in holders
        for _ in range(12):  # so that the log is compacted
            site.admin.run(site.admin.kv.put("filler", "x" * 20_000))
            site.wait(2.0)
        for machine in [each for each in older if each.replica_id in holders]:
            site.admin.run(site.admin.kv.reshape("drain", machine.name))
            site.until(lambda machine=machine: len(machine.host.replicas) == 1)
        assert is_asked_with_the_first(site)


def test_a_recovery_that_the_rollback_has_undone_chooses_no_branch():
    keys = {f"key-{number}": "" for number in range(24)}
    with a_site(nodes=5, partitions=8, replicas=3) as site:
        start_with_old_value(site)
        *middle, _newest, oldest = site.machines
        volumes = {oldest: snapshot(oldest)}
        site.admin.run(site.admin.kv.put_many(keys))
        site.wait(SAVED_S)
        volumes |= {each: snapshot(each) for each in middle}
        recover_from_rollback(site)
        site.wait(SAVED_S)
        for machine in site.machines:
            machine.kill()
        site.wait(1.0)
        for machine, volume in volumes.items():
            roll_back(machine, volume)
        site.start()
        recover_from_rollback(site)
        program = site.program(timeout_s=30)
        assert program.run(program.kv.count(prefix="key-")) == len(keys)
