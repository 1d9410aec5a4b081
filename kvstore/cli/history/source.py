"""Finds the continuous backup that `history`, `get --at` and `undo` read, and opens it."""

from __future__ import annotations

import os
import re
import time
from argparse import Namespace
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from kvstore.cli.backups.backup import parse_location
from kvstore.cli.ignored_options import CONNECTION_OPTIONS, report_ignored
from kvstore.cli.options import Options
from kvstore.cli.progress import progress, status_updates
from kvstore.codec.record import Record
from kvstore.console.printing import print_message
from kvstore.datatools.archive.head import Head, read_head
from kvstore.datatools.archive.locations import Location, open_store
from kvstore.datatools.archive.names import BASES
from kvstore.datatools.archive.store import Store
from kvstore.datatools.history.past import Past
from kvstore.datatools.history.present import wait_for_present
from kvstore.datatools.history.selection import Selection
from kvstore.errors import ConfigurationError, KVStoreError
from kvstore.local.state import archive_of, default_folder, leads_to
from kvstore.local.substitutes import is_refused_locally
from kvstore.parsing.values import split_list
from kvstore.system.machine import expand_home

if TYPE_CHECKING:
    from kvstore import AsyncClient

_HOW_TO_START: Final = (
    "Name one with --backup or KVSTORE_BACKUP. To record changes from now on, run kvstore local up"
    " --backup, or kvstore backup --continuous DIR. With Compose, run docker compose up -d"
    " backup, and put docker compose exec backup before this command"
)
_ASK_CLUSTER_S: Final = 2.0
_WAIT_S_MAX: Final = 120.0
_WAIT_WITHOUT_CLUSTER_S_MAX: Final = 8.0
"""A backup makes no progress if the cluster is down, but the cluster may only be out of reach."""
_STALE_MS: Final = 300_000
"""A command that only reads does not wait for a backup that is this far behind."""


class Source(NamedTuple):
    """An open backup."""

    past: Past
    has_stopped: bool
    """Whether the backup may lack the latest writes, and starting it again could bring them."""


def selection_of(args: Namespace) -> Selection:
    """Returns the keys that KEY, --prefix or --all select. Raises ConfigurationError."""
    if args.prefix is not None and re.match(rb"\d\d?:\d\d|ago$", args.key or b""):
        raise ConfigurationError("a time that contains a space needs quotes around it")
    if (args.key is None) == (args.prefix is None):
        raise ConfigurationError("give either a KEY, or --prefix P, or --all")
    return Selection(args.prefix) if args.key is None else Selection.of_keys([args.key])


def records_at(options: Options, args: Namespace, keys: Sequence[bytes]) -> dict[bytes, Record]:
    """Implements `kvstore get --at`: returns the records of the `keys` that existed then."""
    if args.at is None or args.consistency or args.max_staleness or args.token or args.receipt:
        raise ConfigurationError(
            "--backup needs --at, which excludes --consistency, --max-staleness, --token and"
            " --receipt"
        )
    report_ignored(args, ["--max-staleness"], "--at reads from the backup")
    with open_past(options, args, Selection.of_keys(keys), args.at) as (past, _), reading(past):
        return past.records_at(keys, args.at)


@contextmanager
def reading(past: Past) -> Iterator[None]:
    """Shows how many files `past` has read."""
    with progress(None, label="reading", unit="files") as advance:
        past.advance = partial(advance, 0)
        yield


@contextmanager
def open_past(
    options: Options,
    args: Namespace,
    keys: Selection,
    until_ms: int | None,
    *,
    always_wait: bool = False,
) -> Iterator[Source]:
    """Opens the backup. If it runs, first waits until it covers `until_ms`, or else the present.

    Without `always_wait`, does not wait for a backup that is far behind.
    """
    now_ms = time.time_ns() // 1_000_000
    named = args.backup or os.environ.get("KVSTORE_BACKUP")
    with open_store(_location(named)) as store:
        head, is_current, is_foreign, revisions = read_head(store)[0], False, False, None
        if head is None and next(store.files(BASES), None) is None:
            raise ConfigurationError(
                f"there is no continuous backup in {store.root}. {_HOW_TO_START}"
            )
        if isinstance(head, Head):
            is_behind = until_ms is None or until_ms > head.confirmed_ms
            if not named or (is_behind and (head.owner or options.endpoints)):
                cluster_id, revisions = _ask_cluster(options, args, keys)
                is_foreign = cluster_id not in ("", head.cluster_id)
                if not (named or cluster_id) and options.endpoints:  # the cluster may be down
                    is_foreign = not leads_to(default_folder(), options.endpoints)
            if is_foreign:
                problem = f"{store.root} is the continuous backup of another cluster"
                if not named:
                    raise ConfigurationError(f"{problem}. {_HOW_TO_START}")
                print_message(f"warning: {problem}, {head.cluster_id}")
                revisions = None
            is_stale = 0 < head.confirmed_ms < now_ms - _STALE_MS
            if is_behind and head.owner and (always_wait or not is_stale):
                is_current = _wait(store, now_ms, revisions)
        past = Past(store, print_message, now_ms if is_current else 0, revisions)
        yield Source(past, has_stopped=not (past.is_current or is_foreign))


def _location(named: str | None) -> Location:
    try:
        location = parse_location(named) if named else archive_of(default_folder())
    except ValueError as problem:
        raise ConfigurationError(f"the backup must be {problem}") from None
    if isinstance(location, Path) and location.is_file():
        raise ConfigurationError(f"{location} is a file, not a continuous backup. {_HOW_TO_START}")
    return expand_home(location) if isinstance(location, Path) else location


def _wait(store: Store, now_ms: int, revisions: Mapping[int, int] | None) -> bool:
    wait_s_max = _WAIT_WITHOUT_CLUSTER_S_MAX if revisions is None else _WAIT_S_MAX
    with status_updates() as show:
        return wait_for_present(store, now_ms, revisions, wait_s_max, show)


def _ask_cluster(
    options: Options, args: Namespace, keys: Selection
) -> tuple[str, Mapping[int, int] | None]:
    """Returns the cluster's id and its partitions' revisions, as far as the cluster tells them."""
    cluster_id = ""

    async def ask(client: AsyncClient) -> Mapping[int, int]:
        from kvstore.client.admin.following.changed_keys import ChangedKeys  # noqa: PLC0415 - slow to import

        nonlocal cluster_id
        cluster_id = (await client.cluster_map()).cluster_id
        return await ChangedKeys(client, keys.prefix).current_revisions()

    revisions, brief = None, replace(options, timeout_s=options.timeout_s or _ASK_CLUSTER_S)
    try:
        if not all(map(is_refused_locally, split_list(brief.find_endpoints()))):
            revisions = brief.run(ask)
    except ConfigurationError as problem:
        report_ignored(args, CONNECTION_OPTIONS, str(problem))
    except KVStoreError:
        pass  # the backup can be read without the cluster
    return cluster_id, revisions
