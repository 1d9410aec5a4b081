"""Lowers size and time limits for some seeds, because a short run would never reach the defaults.

With lower limits, readers fall behind, a watch's initial scan is read in several parts, and
responses are partial. Nodes also abort transactions that are still in flight, and forget those
aborts early. The constants that define these limits must not be `Final`, because compiled
modules would then ignore the new values.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from types import ModuleType
from typing import Any, Final

from kvstore.client.txn.commit import lease, two_phase
from kvstore.client.txn.large import pieces
from kvstore.client.watch import inbox
from kvstore.client.watch import initial_scan as snapshot
from kvstore.proof.workloads.mixed import batches
from kvstore.server.control import intent_resolver as open_transactions
from kvstore.server.node.settings import memory
from kvstore.server.replica.reads import read_gate
from kvstore.server.replica.watch import feed, feeds, recent_changes
from kvstore.server.service.admin import admin_service
from kvstore.server.storage.apply import two_phase as steps
from kvstore.server.storage.state import history
from kvstore.system.machine import INTERPRETED

_LOWERED_LIMITS: Final[tuple[tuple[ModuleType, str, tuple[Any, ...]], ...]] = (
    (inbox, "BYTES_MAX", (600, 2000)),
    (snapshot, "SMALL_BYTES", (1, 1000)),
    (snapshot, "LEG_S", (0.05, 0.5)),
    (feed, "READ_BYTES", (1, 400)),
    (feeds, "FILTERED_READ_BYTES", (1, 400)),
    (history, "RECORDS_MAX", (1, 3)),
    (two_phase, "TIMEOUT_MS_MAX", (1, 100)),
    (open_transactions, "ABANDONED_AFTER_MS", (1, 100)),
    (open_transactions, "ABORTS_KEPT_MS", (100, 1000)),
    (steps, "INTENTS_MAX", (1, 4)),
    (steps, "TXN_STATUSES_MAX", (3, 8)),  # the minimum start index, a lease, and a commit
    (recent_changes, "REVISIONS", (16, 256)),
    (feeds, "REDIRECTS_PER_TICK", (1,)),
    (feeds, "MANY_CALLS_MIN", (1,)),
    (feeds, "WAIT_MS_PER_CALL", (500, 1000)),
    (pieces, "PIECE_KEYS", (1, 1, 2)),
    (lease, "RENEW_EVERY_S", (0.005, 0.05)),
    (lease, "LEASE_S_MIN", (0.01, 0.1)),
)
"""The limits that a run may lower: module, name of the constant, and values to draw from."""
_SLOW_READS_LIMITS: Final = (
    (read_gate, "COLD_KEYS_MAX", (1, 2)),
    (memory, "LOG_CACHE_BYTES_MAX", (0, 4)),  # so that replicas outrun their disks
)
"""Further such limits, for runs with slow reads."""
_DELAYED_RESOLUTION_LIMITS: Final = {"_BATCH_RESOLVES_ABOVE": 0, "_RESOLVE_EVERY_S": 0.2}
"""The limits that make clients with many open transactions resolve intents later, in batches."""
_BUSY_LIMITS_MIN: Final = {"READ_BYTES": 4000, "FILTERED_READ_BYTES": 4000, "RECORDS_MAX": 40}
"""The lowest limits for busy runs.

Busy clients write thousands of times, so a reader of one change at a time would never catch up.
"""
_LOWERED_SHARE: Final = 0.3
"""For each limit, the share of seeds that lower it."""


@contextmanager
def lowered_limits(random: Random, *, is_busy: bool, has_slow_reads: bool) -> Iterator[None]:
    """Lowers a random subset of the store's size and time limits within the `with` block.

    `is_busy` says that clients send a realistic load, for which some limits must stay higher.
    """
    limits = _LOWERED_LIMITS + (_SLOW_READS_LIMITS if has_slow_reads else ())
    before = [(module, name, getattr(module, name)) for module, name, _ in limits]
    try:
        for module, name, choices in limits:
            if random.random() < _LOWERED_SHARE:
                smaller = random.choice(choices)
                setattr(
                    module,
                    name,
                    max(smaller, _BUSY_LIMITS_MIN.get(name, 0)) if is_busy else smaller,
                )
        yield
    finally:
        for module, name, value in before:
            setattr(module, name, value)


@contextmanager
def same_build_name() -> Iterator[None]:
    """Makes nodes report the interpreted build. The length of that name counts as traffic, and a
    seed must give the same trace in both builds."""
    names = vars(admin_service)
    before, names["installed_build"] = names["installed_build"], lambda: INTERPRETED
    try:
        yield
    finally:
        names["installed_build"] = before


@contextmanager
def delayed_intent_resolution(random: Random) -> Iterator[None]:
    """In half of all runs, delays applying the prepared writes of committed transactions."""
    before = {name: getattr(two_phase, name) for name in _DELAYED_RESOLUTION_LIMITS}
    if random.random() < 0.5:
        vars(two_phase).update(_DELAYED_RESOLUTION_LIMITS)
    try:
        yield
    finally:
        vars(two_phase).update(before)


@contextmanager
def impatient_range_deletes() -> Iterator[None]:
    """Gives some range deletes so little time that they meet requests of unknown outcome."""
    before, batches.PAGE_TIMEOUTS_S = batches.PAGE_TIMEOUTS_S, (None, 0.02, 0.1)
    try:
        yield
    finally:
        batches.PAGE_TIMEOUTS_S = before
