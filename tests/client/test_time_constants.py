"""The time constants that wait for each other keep their order."""

from __future__ import annotations

from kvstore.client.cache import near_cache
from kvstore.client.dispatch import core, hedging
from kvstore.client.lock import lock_queue, lock_wait, renewals
from kvstore.client.snapshot import views
from kvstore.client.sync import background, direct
from kvstore.client.transport import channel, connection, map_refresh, node_delays, retry
from kvstore.client.txn import lease
from kvstore.client.watch import feed, poll
from kvstore.codec import steps
from kvstore.net.http2 import connecting, dialer, keep_alive
from kvstore.replica.reads import cluster_snapshots
from kvstore.service import overload, server


def test_every_route_is_tried_before_the_client_gives_up_on_a_node() -> None:
    assert connection.HEAD_START_S < connection.RELAY_AFTER_S < channel.CONNECT_TIMEOUT_S
    assert connecting.STAGGER_S < channel.CONNECT_TIMEOUT_S


def test_a_call_outlasts_one_silent_or_overloaded_node() -> None:
    assert map_refresh.STAGGER_S < map_refresh.GET_MAP_TIMEOUT_S < core.TIMEOUT_S_DEFAULT
    failover_s = direct.TIMEOUT_S + channel.CONNECT_TIMEOUT_S + hedging.HEDGE_S_MAX
    assert failover_s < core.TIMEOUT_S_DEFAULT
    assert retry.PUSHBACK_S_MAX < core.TIMEOUT_S_DEFAULT


def test_a_call_outlasts_the_replacement_of_a_silent_connection() -> None:
    replaced_s = keep_alive.CHECK_INTERVAL_S + keep_alive.PONG_WAIT_S + dialer.GRACE_S
    assert replaced_s < core.TIMEOUT_S_DEFAULT


def test_a_blocking_connection_is_discarded_before_the_node_pings_it() -> None:
    assert direct._IDLE_S < server._IDLE_S


def test_an_idle_poll_ends_before_the_near_cache_is_bypassed() -> None:
    assert feed.WAIT_MS / 1000 + poll.TIMEOUT_MARGIN_S < near_cache.STREAM_SILENCE_S_MAX


def test_renewals_come_before_expiry() -> None:
    assert lease.RENEW_EVERY_S < lease.LEASE_S_MIN
    assert lease.RENEW_EVERY_S_MAX < steps.INTENT_MS_MAX / 1000
    assert overload.ANNOUNCE_EVERY_S < node_delays.REPORT_S_MAX
    assert lock_wait._QUEUED_PAUSE_S_MAX < lock_queue.MARKER_TTL_S_MIN
    assert views.KEEP_ALIVE_EVERY_S < cluster_snapshots.IDLE_S_MAX


def test_closing_waits_for_releases_and_cleanups() -> None:
    assert renewals._RELEASE_S_MAX + core._CLEANUP_S_MAX < background._CLOSE_TIMEOUT_S
