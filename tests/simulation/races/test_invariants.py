"""Searches for races that break the invariants of docs/internals/protocols.md.

`make chaos-races` runs more seeds. To replay a failure, run its test with `-m ''`.
"""

from unittest.mock import patch

import pytest

from kvstore.client.txn.commit import two_phase
from kvstore.server.control import intent_resolver
from tests.simulation.races import calls as c
from tests.simulation.races import faults as f
from tests.simulation.races import redis_calls as r
from tests.simulation.races.search import search

SEEDS = [0, *[pytest.param(seed, marks=pytest.mark.chaos) for seed in range(1, 20)]]
pytestmark = pytest.mark.parametrize("seed", SEEDS)


def test_r6_a_listing_from_one_node_hides_no_committed_write(seed):
    faults = f.deaf_node, f.deposed_node, f.late_message
    search(seed, c.write_two, c.scan_all, c.put, episodes=20, calls=12, faults=faults, replicas=3)


def test_t2_an_intent_is_applied_if_and_only_if_its_transaction_commits(seed):
    search(seed, c.write_two, c.get, episodes=80, calls=2, faults=[f.stalled_caller])
    faults = f.late_message, f.broken_connection, f.crashed_node
    search(seed, c.write_two, c.read_and_write, c.get, episodes=30, calls=3, faults=faults)


@patch.object(two_phase, "TIMEOUT_MS_MAX", 50)
@patch.multiple(intent_resolver, ABANDONED_AFTER_MS=20, ABORTS_KEPT_MS=50)
def test_t3_deleting_a_status_changes_no_outcome(seed):
    search(seed, c.write_two, c.get, c.read_keys, episodes=50, calls=3, faults=[f.stalled_caller])


def test_t4_the_keys_that_a_transaction_has_read_are_current_at_its_commit(seed):
    search(seed, c.read_and_write, c.read_and_write, c.put, c.get_all, episodes=60)


def test_t4_the_ranges_that_a_transaction_has_read_are_current_at_its_commit(seed):
    search(seed, c.scan_and_write, c.scan_and_write, c.put, c.get_all, episodes=60)


def test_t4_a_range_includes_its_first_and_its_last_key(seed):
    search(seed, c.scan_part_and_write, c.put, c.get_all, episodes=25)


def test_t5_a_read_sees_every_transaction_that_has_committed(seed):
    search(seed, c.write_two, c.get, c.get_all, episodes=50)


def test_t5_a_deposed_leader_misses_no_transaction(seed):
    faults = f.deposed_node, f.late_message
    search(seed, c.write_two, c.get_all, c.put, episodes=20, calls=12, faults=faults, replicas=3)


def test_t6_a_page_of_a_scan_shows_one_moment(seed):
    search(seed, c.write_two, c.scan_partition, c.put, episodes=120, calls=5)


def test_t6_a_transaction_that_only_reads_shows_one_moment(seed):
    search(seed, c.write_two, c.expect_absent, c.delete, episodes=300, calls=5)


def test_s1_a_snapshot_shows_all_partitions_at_one_moment(seed):
    search(seed, c.snapshot, c.put, episodes=150, calls=14, faults=[f.late_message])


def test_s2_a_snapshot_has_exactly_the_committed_transactions(seed):
    search(seed, c.write_two, c.snapshot, episodes=30, calls=3, replicas=3)


def test_a_snapshot_stays_the_same_while_transactions_lock_its_expired_keys(seed):
    options = {"faults": [f.stalled_caller], "create": c.put_with_ttl}
    search(seed, c.scan_and_write, c.snapshot_twice, episodes=25, calls=6, **options)


def test_a_watch_misses_no_change_during_its_first_scan(seed):
    search(seed, c.resume_first_scan, c.put, c.delete, episodes=30)


def test_a_holder_knows_that_its_lock_is_lost_before_the_key_expires(seed):
    search(seed, c.abandon_lock, c.abandon_lock, episodes=60, calls=5, faults=[f.stalled_caller])


def test_x2_an_expired_key_does_not_come_back_under_a_lock(seed):
    others, faults = (c.scan_and_write, c.get_all, c.scan_partition), [f.late_message]
    search(seed, c.read_and_write, *others, episodes=40, faults=faults, create=c.put_with_ttl)


def test_x2_an_expired_key_does_not_come_back_under_a_new_leader(seed):
    options = {"faults": (f.deposed_node, f.crashed_node), "create": c.put_with_ttl, "replicas": 3}
    search(seed, c.get_all, c.get_all, c.touch, episodes=20, calls=12, **options)


def test_f1_no_write_follows_one_with_a_higher_token(seed):
    search(seed, c.fenced_write_two, c.fenced_put, c.get, episodes=60)


def test_f1_a_rejected_transaction_fences_nobody(seed):
    search(seed, c.fenced_and_reject, c.fenced_put, c.fenced_write_two, episodes=10, calls=4)


@pytest.mark.parametrize(
    "rejected", [c.compare_and_reject, c.read_and_reject, c.scan_and_reject, c.read_and_raise]
)
def test_a_rejection_holds_at_one_moment_with_the_reads_of_its_transaction(seed, rejected):
    search(seed, rejected, c.flip_all, episodes=50, calls=4)


def test_a_redis_command_reads_its_keys_at_one_moment(seed):
    search(seed, r.read_apart, c.flip_all, episodes=45, calls=4, has_gateways=True)


def test_a_redis_write_applies_at_most_once_and_never_after_tryagain(seed):
    options = {"faults": [f.stalled_caller], "has_gateways": True}
    search(seed, r.pipeline, r.multi, episodes=20, calls=2, **options)
