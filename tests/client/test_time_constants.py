"""The time constants that wait for each other keep their order.

Times are in seconds. The timers for slow calls, connections and leases grow while a node reports a
delay (client/transport/node_health.py).

- `connection.HEAD_START_S` 0.1 ends before `RELAY_AFTER_S` 0.25, so that endpoints are tried before
  relays.
- `RELAY_AFTER_S`, `connecting.STAGGER_S` 0.25 ends before `channel.CONNECT_TIMEOUT_S` 1, so that
  other routes are tried before other nodes.
- `map_refresh.STAGGER_S` 0.1 ends before `GET_MAP_TIMEOUT_S` 1, so that a silent node barely delays
  the map.
- `GET_MAP_TIMEOUT_S`, `retry.PUSHBACK_S_MAX` 2 ends before `core.TIMEOUT_S_DEFAULT` 5, so that a
  call can retry.
- `direct.TIMEOUT_S` 0.5 + `CONNECT_TIMEOUT_S` + `hedging.HEDGE_S_MAX` 2 ends before
  `TIMEOUT_S_DEFAULT`, so that a call outlasts a silent node.
- `keep_alive.CHECK_INTERVAL_S` 0.25 + `PONG_WAIT_S` 0.25 + `dialer.GRACE_S` 0.5 ends before
  `TIMEOUT_S_DEFAULT`, so that a call outlasts a silent connection.
- `direct._IDLE_S` 10 ends before the node's `server._IDLE_S` 60, so that no connection is reused
  after missing a ping.
- `feed.WAIT_MS` 4 + `poll.TIMEOUT_MARGIN_S` 1 ends before `near_cache.STREAM_SILENCE_S_MAX` 8, so
  that an idle cache stays in use.
- `lease.RENEW_EVERY_S` 0.5 ends before `LEASE_S_MIN` 3, so that a large commit keeps its locks.
- `lease.RENEW_EVERY_S_MAX` 1.5 ends before the node's `steps.INTENT_MS_MAX` 2, so that a slow
  commit is not aborted.
- the node's `overload.ANNOUNCE_EVERY_S` 10 ends before `node_health.REPORT_S_MAX` 15, so that an
  idle client knows of an overload.
- `lock_wait._QUEUED_PAUSE_S_MAX` 9 ends before `lock_queue.MARKER_TTL_S_MIN` 10, so that a lock
  keeps its queue.
- `views.KEEP_ALIVE_EVERY_S` 5 ends before the node's `cluster_snapshots.IDLE_S_MAX` 30, so that a
  snapshot stays open.
- `renewals._RELEASE_S_MAX` 2 + `core._CLEANUP_S_MAX` 1 ends before `background._CLOSE_TIMEOUT_S` 5,
  so that `close` finishes its cleanup.
"""

from kvstore.client.cache import near_cache
from kvstore.client.dispatch import core, hedging
from kvstore.client.lock import lock_queue, lock_wait, renewals
from kvstore.client.snapshot import views
from kvstore.client.sync import background, direct
from kvstore.client.transport import channel, connection, map_refresh, node_health, retry
from kvstore.client.txn.commit import lease
from kvstore.client.watch import feed, poll
from kvstore.codec import steps
from kvstore.net.http2 import connecting, dialer, keep_alive
from kvstore.server.replica.reads import cluster_snapshots
from kvstore.server.service import overload, server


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
    assert overload.ANNOUNCE_EVERY_S < node_health.REPORT_S_MAX
    assert lock_wait._QUEUED_PAUSE_S_MAX < lock_queue.MARKER_TTL_S_MIN
    assert views.KEEP_ALIVE_EVERY_S < cluster_snapshots.IDLE_S_MAX


def test_closing_waits_for_releases_and_cleanups() -> None:
    assert renewals._RELEASE_S_MAX + core._CLEANUP_S_MAX < background._CLOSE_TIMEOUT_S
