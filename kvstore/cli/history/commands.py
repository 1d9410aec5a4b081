"""The arguments and help of `history` and `undo`. `listing` and `undoing` do the work."""

from argparse import Namespace

from kvstore.cli.options import Options
from kvstore.cli.parser import Parser, TypedTime, argument_bytes, integer, point_in_time


def add_history(parser: Parser) -> None:
    """Show what a key, or the keys with a prefix, held before.

    The command reads a continuous backup, such as that of kvstore local up --backup, and needs no
    running cluster. It prints the newest change first. Each line has a time, put, deleted or
    expired, the revision, with --prefix the key, and the value, separated by tabs. The last lines
    say "was", and have the values from before these changes.

    The backup stores the changes once a second, so several writes within a second appear as one.
    The renewal of a TTL is not listed. Changes made while the backup was stopped appear once it
    runs again. The exit code is 1 if nothing was found.

    The keys of Redis database 0 are under redis/0/.

    examples:
      kvstore history config/db
      kvstore history --prefix user/ --since 2h --summary
      kvstore history --all --since 14:00 --limit 20 --output table
      kvstore history config/db --backup s3://backups/shop
      docker compose exec backup kvstore history config/db

    If the backup is running, the command first waits until the backup has the latest writes. An
    added, shortened or removed TTL appears as a put. The kinds "was" and "absent" give a state
    whose cause lies before the listed times, or in a damaged file.

    Standard error names the times that the backup covers, and each gap and damaged file on the way.
    It warns if the backup has stopped, or belongs to another cluster. A time that the backup does
    not cover gives exit code 2.

    The backup has no index, so the command reads it backwards. For a prefix, or a key with a TTL, a
    change is printed only once the key's previous state is found, at the latest in the previous
    full copy. To stay fast, history KEY --limit N shows an expiry as deleted if the key's last
    write lies more than 500 recorded states earlier.

    JSON: {"time", "kind", "revision", "key", "value"} for each change, or with --summary {"time",
    "added", "changed", "deleted", "expired"} for each time.
    """
    _add_keys(parser)
    parser.option(
        "--since TIME", "Only changes from then on: 14:02, 10m, 2026-12-30.", point_in_time
    )
    parser.option("--limit N", "At most N lines. [default: all]", integer(1))
    parser.switch("--summary", "Only count the keys that changed at each time.")
    parser.set_defaults(run=_history)


def add_undo(parser: Parser) -> None:
    """Take back the changes of a span of time, and keep later writes.

    Each key gets back its old value and its old expiry time. A key that was new, or would have
    expired by now, is deleted. The command shows its plan, asks, and commits one transaction.

    It needs a running continuous backup, such as that of kvstore local up --backup. Copy --since
    and --until from kvstore history. Without --until, ALL changes since then are taken back. If the
    command is interrupted, repeat it with the same two times, which it prints unless you gave them.

    In two cases nothing is changed until you give an option. If any key to undo was written again
    later, give --skip-changed: that key then stays as it is. If the backup has a gap in which a key
    may have been deleted, give --revive: that key then comes back.

    A key with a TTL may be a session that is in use, so two more rules protect it. A key with a TTL
    is deleted only with --delete-expiring. A key keeps its current TTL if an application may have
    renewed it. When in doubt, undo leaves a key as it is, and the last line says "partly undone".

    If an application keeps writing the keys, a large undo may never commit. Then give --until,
    --skip-changed and --in-batches.

    examples:
      kvstore undo config/db --since 14:02
      kvstore undo --prefix user/ --since 14:02 --until 14:05 --dry-run
      kvstore undo --prefix redis/0/ --since '10m ago' --yes
      kvstore undo --prefix imported/ --since 10m --delete-expiring
      docker compose exec backup kvstore undo config/db --since 10m

    The plan goes to standard error. If all keys are already back, the undo succeeds and changes
    nothing.

    exit codes:
      2  the backup does not cover a time
      4  --in-batches has stopped after some keys were back
      5  only kvstore restore --replace can help, as for a large Redis collection
      6  the undo needs --skip-changed or --revive, or keys keep changing

    Locks and pub/sub messages are skipped. A renewed TTL counts as a later write, but an expiry
    does not. The keys of Redis database 0 are under redis/0/.

    The backup records one state a second, so a time that you type is rounded down to such a state.
    If the keys were still changing, --until is rounded up instead, by at most 1.5 s. The plan warns
    if it may undo writes from outside the given times. If the last bad writes may have stayed, the
    last line says "perhaps partly undone".

    Three kinds of later deletes leave no trace, so the undo brings their keys back: the delete of
    an absent key, a delete in the same second as the key's expiry, and a put followed by a delete
    during the undo's commit.

    JSON: {"restored", "deleted", "unchanged", "changed_later", "left_to_expire",
    "left_with_longer_ttl", "dry_run", "skipped_keys"}.
    """
    _add_keys(parser)
    text = "When the mistake began: 14:02, 10m, or a time from kvstore history. Required."
    parser.option("--since TIME", text, point_in_time)
    parser.option("--until TIME", "When the mistake ended. [default: now]", _end_time)
    text = "Leave keys that were written again later. This can undo a part of a transaction."
    parser.switch("--skip-changed", text)
    text = "Commit a few hundred keys at a time, not atomically. Needs --skip-changed and --until."
    parser.switch("--in-batches", text)
    text = "Bring back absent keys even if the backup has missed writes that may have deleted them."
    parser.switch("--revive", text)
    parser.switch("--delete-expiring", "Also delete keys that have a TTL, even sessions in use.")
    parser.switch("--dry-run", "Only show the plan.")
    parser.switch("--yes", "Do not ask.")
    parser.set_defaults(run=_undo)


def add_backup_option(parser: Parser) -> None:
    """Adds --backup, which names the continuous backup to read."""
    parser.option(
        "--backup DIR",
        "The directory or s3:// URL of the continuous backup."
        " [KVSTORE_BACKUP; default: that of the local cluster]",
    )


def _add_keys(parser: Parser) -> None:
    parser.add_argument("key", metavar="KEY", nargs="?", type=argument_bytes, help="Which key.")
    parser.prefix_option("The keys with the prefix P, instead of one key.")
    parser.extra_argument_hint = "one KEY, and quotes around a time that contains a space"
    add_backup_option(parser)


def _end_time(text: str) -> TypedTime:
    from kvstore.parsing.times import parse_end_time  # noqa: PLC0415 - not for --help

    return TypedTime.of(parse_end_time(text, needs_zone=True), text)


def _history(options: Options, args: Namespace) -> int:
    from kvstore.cli.history.listing import print_history  # noqa: PLC0415 - not for --help

    return print_history(options, args)


def _undo(options: Options, args: Namespace) -> int:
    from kvstore.cli.history.undoing import undo  # noqa: PLC0415 - not for --help

    return undo(options, args)
