"""The arguments and help of `history` and `undo`. `listing` and `undoing` do the work."""

from __future__ import annotations

from argparse import Namespace

from kvstore.cli.options import Options
from kvstore.cli.parser import Parser, argument_bytes, integer, point_in_time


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

    The command needs a continuous backup, such as that of kvstore local up --backup. Find the times
    with kvstore history: given as --since and --until, they select exactly those changes. Without
    --until, ALL changes of the keys since then are taken back.

    The command shows its plan, asks, and commits one transaction. If it is interrupted, run it
    again. Each key gets back its old value and its old expiry time. A key that was new, or would
    have expired by now, is deleted. Locks and pub/sub messages are skipped.

    When in doubt, undo leaves a key as it is, and the last line says "partly undone". A key with a
    TTL is deleted only with --delete-expiring. A key keeps its current TTL if an application may
    have renewed it. Otherwise, if any key to undo was written again later, nothing is changed, and
    the exit code is 6.

    Beside an application that keeps writing the keys, a large undo may never commit. Then give
    --skip-changed --in-batches. Readers see a half-undone state while such an undo runs.

    The plan warns if it may undo writes from outside the given times, and if changes come just
    before or after them.

    If the backup was stopped during the mistake, start it first. The keys of Redis database 0 are
    under redis/0/. For large Redis collections, and for more than one transaction can hold, use
    kvstore restore --replace.

    examples:
      kvstore undo config/db --since 14:02
      kvstore undo --prefix user/ --since 14:02 --until 14:05 --dry-run
      kvstore undo --prefix redis/0/ --since '10m ago' --yes
      kvstore undo --prefix imported/ --since 10m --delete-expiring
      docker compose exec backup kvstore undo config/db --since 10m

    The plan goes to standard error. The last line says "undone", "partly undone" or "perhaps partly
    undone" with the numbers of keys, or that nothing was undone. The exit code is 2 for a time that
    the backup does not cover, and 5 if only kvstore restore --replace can help.

    The backup records the cluster's state once a second, in a mark. If you type a time yourself,
    the undo starts at the last mark before --since, and ends at the last mark before --until. It
    also includes a mark that follows within 1.5 s, in two cases: if --since is at most 1.5 s before
    --until, or if selected keys without a TTL changed in the 1.5 s before --until. Otherwise the
    changes of that mark stay, and the plan names the --until that includes them. The plan warns of
    writes from before --since only if their mark follows within 10 s. So if the backup has a longer
    --interval, use the times from kvstore history.

    A renewed TTL counts as a later write, but an expiry does not. If all keys are already back, as
    in a second run, the undo succeeds and changes nothing. An undo obeys read-only prefixes. If an
    error ends --in-batches after some keys are back, the command says how many, and exits with code
    4.

    Three kinds of later deletes leave no trace in the backup, so the undo brings their keys back.
    The first is the delete of an absent key. The second is a delete between the same two marks as
    the key's expiry. The third is a put followed by a delete, either during the undo's commit or in
    a gap after which the backup needed a new base.

    JSON: {"restored", "deleted", "unchanged", "changed_later", "left_to_expire",
    "left_with_longer_ttl", "dry_run", "skipped_keys"}.
    """
    _add_keys(parser)
    text = "When the mistake began: 14:02, 10m, or a time from kvstore history. Required."
    parser.option("--since TIME", text, point_in_time)
    parser.option("--until TIME", "When the mistake ended. [default: now]", _end_time)
    text = "Leave keys that were written again later. This can undo a part of a transaction."
    parser.switch("--skip-changed", text)
    text = "Commit a few hundred keys at a time, which is not atomic. Needs --skip-changed."
    parser.switch("--in-batches", text)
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


def _end_time(text: str) -> int:
    from kvstore.parsing.times import parse_end_time  # noqa: PLC0415 - not for --help

    return parse_end_time(text, needs_zone=True)


def _history(options: Options, args: Namespace) -> int:
    from kvstore.cli.history.listing import print_history  # noqa: PLC0415 - not for --help

    return print_history(options, args)


def _undo(options: Options, args: Namespace) -> int:
    from kvstore.cli.history.undoing import undo  # noqa: PLC0415 - not for --help

    return undo(options, args)
