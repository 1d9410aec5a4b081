"""The tables in docs/reference/limits.md have the limits that the code has."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from kvstore.backup import file_format
from kvstore.cli.backups import backup
from kvstore.client.consistency import STALENESS_S_MAX
from kvstore.client.dispatch.traced import TRACED_MAX
from kvstore.client.scan import scan
from kvstore.client.txn.parts import TRANSACTION_BYTES_MAX
from kvstore.cluster.partition.map import NAME_LENGTH_MAX, NODES_MAX, WEIGHT_MAX
from kvstore.codec import change, limits, read_only, steps, tokens, transaction, weight
from kvstore.datatools.archive.tail import BASE_AGE_MS_MAX
from kvstore.datatools.from_redis.target import STAGING_TTL_MS
from kvstore.http import limits as http
from kvstore.net.http2 import headers, serving
from kvstore.node.datadir.rebuilds import REBUILDS_RESET_S
from kvstore.node.settings.memory import memory_plan
from kvstore.node.settings.settings import NodeSettings
from kvstore.operations.arguments import TIMEOUT_S_MAX
from kvstore.redis.core.cursors import CURSOR_TTL_S
from kvstore.redis.monitoring import expired_keys, key_counts
from kvstore.redis.scripting.library import EVAL_TTL_S
from kvstore.redis.tree.ahead import LEASE_S
from kvstore.replica import old_results
from kvstore.replica.admission import AdmissionLimits
from kvstore.replica.reads import cluster_snapshots, read_server, scan_views
from kvstore.replica.snapshot import partials
from kvstore.replica.watch import feeds
from kvstore.security import access, certificates
from kvstore.service import request_limits
from kvstore.service.admin import read_only_service, revision_service
from kvstore.service.admin.backup_service import BACKUPS_PER_NODE_MAX, BACKUPS_PER_USER_MAX
from kvstore.service.kv import batch, events, plain_calls, plain_watch
from kvstore.service.kv.watch_quotas import UnreadMessages
from kvstore.storage.apply.changes import WORK_BYTES_MAX
from kvstore.storage.engine.reclaimer import FILE_AGE_S_MAX
from kvstore.storage.state import intents, partition_view

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "limits.md"
UNITS = {"KiB": 1 << 10, "MiB": 1 << 20, "days": 86_400_000}
TICK_S = NodeSettings.model_fields["tick_ms"].default / 1000
DEFAULTS = limits.Limits()
MEMORY = memory_plan(NodeSettings.model_construct())
LIMITS = {
    "key, or name of a lock": limits.KEY_BYTES_MAX,
    "value, `if_value`": DEFAULTS.value_bytes_max,
    "value with the largest": limits.VALUE_BYTES_MAX_CEILING,
    "TTL": change.TTL_MS_MAX,
    "counter or fencing token": change.INTEGER_MAX,
    "request to the service": DEFAULTS.request_bytes_max,
    "any other request": request_limits.REQUEST_BYTES_MAX,
    "fields of a request": request_limits.FIELDS_MAX,
    "text or bytes": request_limits.TEXT_BYTES_MAX,
    "headers of a call": headers.BLOCK_BYTES_MAX,
    "open calls": serving._STREAMS_MAX,
    "unanswered requests": MEMORY.requests_bytes,
    "time for which a node works": TIMEOUT_S_MAX,
    "`timeout_s`": TIMEOUT_S_MAX,
    "keys of `GetMany`": plain_calls.KEYS_MAX,
    "records in the response to `GetMany`": plain_calls._RESPONSE_BYTES_MAX,
    "responses above 16 KiB": limits.MESSAGE_BYTES_MAX // 2,
    "`min_indexes`": request_limits.ENTRIES_MAX["min_indexes"],
    "`max_staleness`": STALENESS_S_MAX,
    "`start`, `end` or `prefix` of a scan": limits.RANGE_BOUND_BYTES_MAX,
    "keys in a page": partition_view.PAGE_KEYS_MAX,
    "page of `Scan`": plain_calls._PAGE_BYTES_MAX,
    "cursor": tokens.CURSOR_CHARACTERS_MAX,
    "session token": tokens.TOKEN_CHARS_MAX,
    "views": scan_views.VIEWS_MAX,
    "time for which an unused view": scan_views.IDLE_TICKS_MAX * TICK_S,
    "open snapshots of one user": cluster_snapshots.SNAPSHOTS_MAX,
    "open snapshots of all users": cluster_snapshots.SNAPSHOTS_TOTAL_MAX,
    "time for which a snapshot pauses": cluster_snapshots.PAUSE_S_MAX * 1000,
    "time for which an unused snapshot": cluster_snapshots.IDLE_S_MAX,
    "`floor` of": revision_service.FLOOR_MAX,
    "time by which that floor": revision_service.CLOCK_SKEW_S,
    "`RaiseRevisions` calls": revision_service.CALLS_MAX,
    "read-only prefixes": read_only.PREFIXES_MAX,
    "reason of a read-only prefix": read_only.REASON_BYTES_MAX,
    "`ReadOnly` calls": read_only_service.CALLS_MAX,
    "users and roles in a backup": file_format.USERS_BYTES_MAX,
    "age of a snapshot": cluster_snapshots.AGE_S_MAX,
    "comparisons": transaction.OPERATIONS_MAX,
    "`transaction` of the client": TRANSACTION_BYTES_MAX,
    "writes, reads, or keys in the ranges": steps.LARGE_KEYS_MAX,
    "size of a large transaction": steps.LARGE_BYTES_MAX,
    "large transactions that hold": intents.LARGE_TRANSACTIONS_MAX,
    "time for which a transaction with": steps.HOLD_MS_MAX,
    "stored values": WORK_BYTES_MAX,
    "keys in the ranges": transaction.RANGE_KEYS_MAX,
    "size of these keys": transaction.RANGE_BYTES_MAX,
    "pages of these ranges": transaction.RANGES_MAX,
    "ranges that prepared": intents.LOCKED_RANGES_MAX,
    "time for which a prepared": steps.INTENT_MS_MAX,
    "`key` or `prefix` of a watch": limits.KEY_BYTES_MAX,
    "`start` or `end` of a watch": events._BOUND_BYTES_MAX,
    "`Watch` streams": plain_watch.WATCHES_MAX,
    "messages above 16 KiB of `Watch`": UnreadMessages(
        MEMORY.responses_bytes // 2
    )._stalled.bytes_max,
    "waiting `Events`": events.CALLS_MAX,
    "ranges of `Events`": events.RANGES_MAX,
    "`cluster_id`": events._CLUSTER_ID_CHARACTERS_MAX,
    "`wait_ms`": feeds.WAIT_MS_MAX,
    "sections of a call": batch.SECTIONS_MAX,
    "section that writes": DEFAULTS.batch_bytes_max,
    "keys or operations of a section": limits.SECTION_OPERATIONS_MAX,
    "operations and parts": weight.COMPLEX_WEIGHT_MAX,
    "records in the response to a section": read_server.RESPONSE_BYTES_MAX,
    "page in the response": partition_view.PAGE_BYTES_MAX,
    "results of all sections": batch.RESULTS_BYTES_MAX,
    "unanswered sections": AdmissionLimits().requests_max,
    "traced sections": TRACED_MAX,
    "name of a user": max(size for size in range(999) if access._NAME.fullmatch("a" * size)),
    "users": access.USERS_MAX,
    "roles": access.ROLES_MAX,
    "roles of a user": access.ROLES_PER_USER_MAX,
    "login tokens": access.TOKENS_PER_USER_MAX,
    "prefixes that a role": access.PREFIXES_MAX,
    "prefix of a role": access.PREFIX_BYTES_MAX,
    "prefixes of all roles": access.ALL_PREFIXES_BYTES_MAX,
    "nodes": NODES_MAX,
    "name or zone": NAME_LENGTH_MAX,
    "weight": WEIGHT_MAX,
    "`group_ids`": request_limits.ENTRIES_MAX["group_ids"],
    "backups of one user": BACKUPS_PER_USER_MAX,
    "backups": BACKUPS_PER_NODE_MAX,
}
"""The limits in the code, keyed by the beginning of their table row."""
HTTP_LIMITS = {
    "connections": http.CONNECTIONS_MAX_DEFAULT,
    "URL and headers": http.HEAD_BYTES_MAX,
    "headers": http.HEADERS_MAX,
    "body of a transaction": http.TRANSACTION_BYTES_MAX,
    "conditions": http.TRANSACTION_ITEMS_MAX,
    "`limit`": http.PAGE_KEYS_MAX,
    "page": http.PAGE_BYTES_MAX,
    "different tokens": http.TOKENS_MAX,
    "new or wrong tokens": http.LOGINS_MAX,
    "reads": http.READS_MAX,
    "listings": http.SCANS_MAX,
    "watches": http.LOADS_MAX,
    "large watches": http.LARGE_LOADS_MAX,
    "bodies": http.MEDIUM_BODIES_BYTES_MAX,
    "larger bodies": http.LARGE_BODIES_BYTES_MAX,
    "unsent data": http.SET_ASIDE_BYTES_MAX,
    "downloads in temporary files": http.FILES_BYTES_MAX,
    "changes": http.UNSENT_CHANGES_BYTES_MAX,
    "requests": http.WAITING_UPLOADS_MAX,
    "time to send": http.SENDER_TIMEOUT_S,
    "time to read": http.READER_TIMEOUT_S,
    "time between": http.IDLE_TIMEOUT_S,
    "silence": http.CONTENDED_TIMEOUT_S,
}
SECONDS = {"minutes": 60, "hour": 3600, "hours": 3600, "days": 86_400}
EXPIRIES_S = {
    "a large stored result": 2 * old_results.IDLE_S,
    "a change in the history": NodeSettings.model_fields["history_s"].default,
    "the replicas of an unreachable node": NodeSettings.model_fields["replace_after"].default,
    "an interrupted copy": partials.KEPT_TICKS * TICK_S,
    "a [snapshot]": cluster_snapshots.AGE_S_MAX,
    "the result of a scrub": NodeSettings.model_fields["scrub_interval_s"].default,
    "the count of [rebuilds]": REBUILDS_RESET_S,
    "a table file": FILE_AGE_S_MAX,
    "a consistent scan": scan.PAUSE_S_MAX,
    "a collection on which an import": STAGING_TTL_MS / 1000,
    "a base of a continuous backup": BASE_AGE_MS_MAX / 1000,
    "the files of a continuous backup": backup._KEEP_S_DEFAULT,
    "a certificate of `kvstore certs`": certificates.DAYS_DEFAULT * 86_400,
    "the certificate of its CA": certificates._CA_DAYS * 86_400,
    "a [script]": EVAL_TTL_S,
    "a cursor of SCAN": CURSOR_TTL_S,
    "the pages of a large write": LEASE_S,
    "the count of expired keys": expired_keys.IDLE_S,
    "the TTL figures": key_counts._TTLS_OVERDUE_S_MAX,
}


@pytest.mark.parametrize(
    ("part", "constants", "units"),
    [(0, LIMITS, UNITS), (1, HTTP_LIMITS, UNITS), (2, EXPIRIES_S, SECONDS)],
)
def test_each_row_has_the_number_of_its_constant(part: int, constants: dict, units: dict) -> None:
    text = PAGE.read_text().split("\n## ")[part]
    rows = re.findall(r"^\| (.+?) \| (\d[\d,]*) ?(\w*)", text, re.MULTILINE)
    documented = {
        max(filter(what.startswith, constants), key=len, default=what): (
            int(number.replace(",", "")) * units.get(unit, 1)
        )
        for what, number, unit in rows
    }
    assert documented == constants
    assert len(rows) == len(constants)
