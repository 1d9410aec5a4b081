"""The arguments and help of `backup` and `restore`. The `_jobs` modules do the work."""

from __future__ import annotations

import re
from argparse import Namespace
from pathlib import Path

from kvstore.backup.file_io import STDIO
from kvstore.cli.options import Options, require_standard_input
from kvstore.cli.parser import Parser
from kvstore.errors import ConfigurationError


def add_backup(parser: Parser) -> None:
    """Write all keys and values of a running cluster to a file.

    The cluster keeps serving. The backup shows one moment of the whole cluster, with every write
    that was acknowledged before it began. If a node that sends data fails, the backup starts over.
    With --per-partition only that partition does, but the backup may hold half of a transaction.

    If you are an admin, the backup also has users, roles and the hashes of login tokens.

    The file is called FILE.partial until it is complete, checked and synced. An existing FILE stays
    as it is, unless you give --force. If FILE is a device, a pipe, or - for standard output, the
    data wait in a temporary file until they are complete.

    examples:
      kvstore backup monday.backup
      kvstore backup monday.backup --compress && kvstore restore --check monday.backup
      kvstore backup latest.backup --force --output json
      kvstore backup - | ssh archive 'cat > monday.backup'
    """
    parser.add_argument("file", metavar="FILE", type=Path)
    parser.switch("--force", "Replace FILE if it exists.")
    parser.switch("--compress", "Compress with zlib: smaller, and slower.")
    parser.switch("--per-partition", "Read each partition at its own moment, and pause no writes.")
    parser.set_defaults(run=_backup)


def _backup(options: Options, args: Namespace) -> None:
    from kvstore.cli.backups.backup_jobs import back_up  # noqa: PLC0415 - not for --help

    back_up(options, args)


def add_restore(parser: Parser) -> None:
    """Load a backup into an empty cluster.

    The cluster may have any number of nodes and partitions. Before anything is written, the command
    checks the whole FILE, that the cluster is empty, and that it accepts keys and values as large
    as those of FILE.

    Versions start again. Revisions and fencing tokens continue above all that the old cluster gave
    out, and writes with a fence from before the restore are refused.

    If you are an admin, the command also adds the users, roles and login tokens of FILE. Where the
    cluster has a user or role of the same name, it keeps its own.

    No other client should write meanwhile. If a restore is interrupted, --resume continues it,
    after checking that the cluster holds nothing but a part of FILE.

    --missing-in repairs a cluster in use, after a recovery has left partitions empty. It adds the
    keys of those partitions that the cluster lacks, and changes no other keys, users or fences.

    With --check, the exit code is 1 if FILE is damaged.

    examples:
      kvstore restore --check monday.backup
      kvstore restore monday.backup --verify
      kvstore restore monday.backup --resume
      kvstore restore monday.backup --missing-in 0-3,7
      kvstore restore monday.backup --users-only --tls-cert n1.pem --tls-key n1.key
      ssh archive 'cat monday.backup' | kvstore restore -
    """
    parser.add_argument("file", metavar="FILE", type=Path)
    parser.switch("--check", "Only check FILE; no cluster is needed.")
    parser.switch("--resume", "Continue a restore of FILE that was interrupted.")
    parser.switch("--verify", "Read everything back at the end and compare.")
    parser.switch("--users-only", "Only add users and roles. The cluster need not be empty.")
    parser.switch("--accept-old-fences", "For programs that count their own fencing tokens.")
    text = "Only add absent keys, in these partitions of the cluster. It need not be empty."
    parser.option("--missing-in PARTITION,…", text, _parse_partitions)
    parser.set_defaults(run=_restore)


def _parse_partitions(text: str) -> frozenset[int]:
    """Parses numbers and ranges of them, such as 0-3,7."""
    numbers: set[int] = set()
    for part in text.split(","):
        found = re.fullmatch(r"(\d{1,4})(?:-(\d{1,4}))?", part.strip())
        run = range(int(found[1]), int(found[2] or found[1]) + 1) if found else ()
        if not run:
            raise ValueError("a list of partitions, such as 0-3,7")
        numbers.update(run)
    return frozenset(numbers)


def _restore(options: Options, args: Namespace) -> int:
    from kvstore.cli.backups.restore_jobs import restore  # noqa: PLC0415 - not for --help

    is_for_keys = args.resume or args.verify or args.accept_old_fences
    if args.check and (is_for_keys or args.users_only):
        raise ConfigurationError("--check writes nothing, and excludes the other options")
    if args.users_only and is_for_keys:
        raise ConfigurationError("--users-only writes no keys, and excludes the other options")
    if args.missing_in and (is_for_keys or args.users_only or args.check):
        raise ConfigurationError("--missing-in only adds keys, and excludes the other options")
    if args.file == STDIO:
        require_standard_input(options)
    return restore(options, args)
