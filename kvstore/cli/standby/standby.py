"""The arguments and help of `mirror`, `promote` and `switchover`. The `*_jobs` do the work."""

from argparse import Namespace
from typing import Final

from kvstore.cli.ignored_options import report_ignored
from kvstore.cli.options import Options
from kvstore.cli.parser import Parser, duration
from kvstore.errors import ConfigurationError

_OLD_FENCES: Final = "For programs that count their own fencing tokens."


def add_mirror(parser: Parser) -> None:
    """Keep another cluster up to date.

    The command copies all keys with their TTLs. Until it is stopped, it then moves the target from
    one state of the source to the next, about once a second. The target may have any number of
    nodes and partitions. It refuses other clients' writes until `kvstore promote`.

    If you are an admin of both clusters, the source decides about every user and role that it has.
    Names and tokens that were made in the target stay, and so does the mirror's login. With
    --prefix, the mirror adds no user, and only takes away what the source has revoked.

    The mirror saves its position in the target, and continues from there after a restart. If the
    source no longer has the changes since then, it compares all keys. A second mirror of the same
    prefix takes over, and the first exits with code 6.

    If another client has written to the target, or the source was recovered or rolled back, the
    target may have the last copy of some writes. The mirror then exits with code 5, and starts
    again only with --overwrite, which first shows what it will delete, and asks on a terminal.
    Without a terminal, it needs --yes to erase a promoted cluster or the standby of another source.

    The lag is an upper bound: the target has every write that is older.

    --endpoints, --tls-* and --token-file are for the source. The target never gets these
    credentials: give its own with the options --to-*.

    --verify only compares, and exits with code 1 if a key, or a user or role of the source, still
    differs after --wait.

    examples:
      kvstore mirror --to 10.0.1.1:7001,10.0.1.2:7001
      kvstore mirror --to standby:7001 --prefix app/ --to-tls-ca ca.pem --to-token-file b.token
      kvstore mirror --to standby:7001 --verify

    The mirror also exits with code 5 if the target was promoted, and with code 6 if a promotion
    takes over while it runs. --verify compares the values, and whether each key has a TTL.

    At its start, the mirror exits with code 3 if it cannot reach either cluster. Later it waits
    while a cluster is unreachable, or while the source is itself a standby with half of a change.

    The mirror compares all keys after a recovery of the target. It needs --overwrite if the target
    was promoted, has keys of another origin, or is a standby for a longer prefix, and if the source
    is a new cluster. It always refuses if the source is a standby of the target, or if the target
    is a standby for a shorter prefix. A prefix must cover whole Redis databases.

    About once a second, if a key has changed, the mirror takes a snapshot of the source, which
    briefly pauses all writes there. So the whole mirror waits while any partition of the source has
    no leader.

    Versions, revisions and fences are not mirrored. TTLs run on in the standby while the source is
    down, and the mirror later copies again what has expired only there. Its position is in the
    target's key .kvstore-mirror, after the prefix. Keys that end in that name, or in that name, a
    slash and a number, are reserved. --verify may report a key that changes faster than the mirror
    follows.

    With --writable, the mirror does not notice every write of another client. It can overwrite
    a write to a key that it is copying at that moment. It can undo a delete that the standby's
    history no longer shows, if the key has a TTL or has also changed in the source. After a
    recovery of the standby, it can overwrite earlier writes and deletes, and any write if the
    recovery interrupted a change. The scripts, cursors and messages of a Redis gateway never stop
    the mirror.

    JSON: lines of {"phase", "changes", "lag_s"}, or with --verify {"equal", "keys", "different",
    "examples": [{"key", "difference"}], "users"}.
    """
    _add_target(parser)
    parser.switch("--read-only", "Make the target refuse the writes of other clients. [default]")
    parser.switch("--writable", "Let others write to the target. Their writes may be lost.")
    parser.switch("--verify", "Compare both clusters, and change nothing.")
    parser.option("--wait TIME", "How long --verify waits for the mirror.", duration(or_zero=True))
    parser.option("--interval TIME", "How often to print the lag.", duration())
    parser.option("--metrics-listen HOST:PORT", "Serve /metrics and /healthz by HTTP.")
    parser.set_defaults(run=_mirror, interval=10.0, wait=5.0)


def add_promote(parser: Parser) -> None:
    """Turn a standby into a cluster of its own, without its source.

    Run it on the standby. It stops the mirror, and finishes the last increment, so that the standby
    has a state that the source had. Revisions and fencing tokens then continue above those of the
    source, and writes with an older fence are refused. If it is interrupted, run it again.
    What other clients have written to the standby stays, and the command names some of these keys.

    It refuses a standby whose first copy is incomplete or that may have half of a restore, and the
    former source of a switchover unless a mirror has brought back the writes since.

    --force promotes these as they are. It also stops a switchover or restore that has made the keys
    read-only, and lifts that state. It prints which promise it gives up: the keys may be half
    restored, or the target of a switchover may take writes too, which this cluster never gets.

    examples:
      kvstore promote --endpoints standby:7001
      kvstore promote --prefix app/ --force

    The promoted cluster accepts the source's fencing tokens only if it has keys outside --prefix,
    whose locks must stay valid. If its disk is full, --force fails but allows deletes: delete some
    keys, and repeat the command before you start your programs. A restore of the standby's backup
    finishes the last change, as a promotion does.

    JSON: {"source", "complete_until", "cursor"}. The time is null if the copy is incomplete, or if
    other clients have changed it. All three are null if the cluster was promoted already.
    """
    parser.prefix_option("The prefix that was mirrored, or is read-only.")
    parser.switch("--force", "Make the keys writable, even if incomplete or live elsewhere.")
    parser.switch("--accept-old-fences", _OLD_FENCES)
    parser.set_defaults(run=_promote, prefix=b"")


def add_switchover(parser: Parser) -> None:
    """Move to another cluster without losing a write.

    The target is a standby, or empty. Stop its mirror first: this command takes over, and copies
    what is missing. It then makes the source read-only, copies the last changes, and promotes the
    target. From then on, the source refuses writes with an error that names the target's endpoints.

    If you are an admin of both clusters, the target also gets the source's users and roles, as
    from a mirror. With --prefix, it also gets those whose names are unused there.

    The source becomes the standby: run `kvstore mirror` in the other direction to keep it up to
    date, or `kvstore switchover` to move back. If the command is interrupted, run it again, or give
    up with `kvstore promote --force` on the source.

    --endpoints, --tls-* and --token-file are for the source, and the options --to-* for the target.

    examples:
      kvstore switchover --endpoints old:7001 --to new:7001
      kvstore switchover --endpoints new:7001 --to old:7001

    If copying the last changes still fails after 20 s, the source becomes writable again, and the
    exit code is 3.

    The command needs the right to write in both clusters. If the source's disk is full, free some
    space and repeat the command, so that the source becomes the standby. Only one switchover or
    kvstore restore --replace owns a prefix at a time. A repetition of that command takes over, and
    other commands are refused.

    JSON: {"paused_s", "users", "roles"}.
    """
    _add_target(parser)
    parser.switch("--accept-old-fences", _OLD_FENCES)
    parser.set_defaults(run=_switchover)


def _add_target(parser: Parser) -> None:
    parser.option("--to HOST:PORT,…", "Nodes of the target cluster. Required.")
    parser.prefix_option()
    parser.switch("--overwrite", "Copy all keys again, and delete those only in the target.")
    parser.switch("--yes", "With --overwrite: do not ask.")
    add_target_login(parser)
    parser.extra_argument_hint = "--to {}"
    parser.set_defaults(prefix=b"")


def add_target_login(parser: Parser) -> None:
    """Adds the options with which a command logs in to the cluster of --to."""
    add = parser.option
    add("--to-tls-ca FILE", "As --tls-ca, for the target.")
    add("--to-tls-cert FILE", "As --tls-cert, for the target.")
    add("--to-tls-key FILE", "As --tls-key, for the target.")
    add("--to-token-file FILE", "As --token-file, for the target.")


def _target_options(options: Options, args: Namespace) -> Options:
    if not args.to:
        raise ConfigurationError("--to is missing: name nodes of the target cluster")
    if not args.overwrite:
        report_ignored(args, ["--yes"], "only --overwrite asks")
    return options_for_target(options, args)


def options_for_target(options: Options, args: Namespace) -> Options:
    """Returns the options for the cluster of --to, which gets none of the source's credentials."""
    if (args.to_tls_cert or args.to_tls_key) and not args.to_tls_ca:
        raise ConfigurationError("--to-tls-ca is missing: a certificate for the target needs it")
    return Options(
        args.to,
        options.timeout_s,
        tls_ca=args.to_tls_ca,
        tls_cert=args.to_tls_cert,
        tls_key=args.to_tls_key,
        token_file=args.to_token_file,
        is_bulk=True,
        program=options.program,
    )


def _mirror(options: Options, args: Namespace) -> int:
    from kvstore.cli.standby import mirror_jobs  # noqa: PLC0415 - not for --help

    target = _target_options(options, args)
    if args.verify and args.overwrite:
        raise ConfigurationError("--verify changes nothing, so it excludes --overwrite")
    if args.verify and args.read_only:
        raise ConfigurationError("--verify changes nothing, so it excludes --read-only")
    if args.read_only and args.writable:
        raise ConfigurationError("--writable excludes --read-only")
    if args.verify:
        ignored = ["--interval", "--metrics-listen", "--writable"]
        report_ignored(args, ignored, "--verify only compares, and only once")
    else:
        report_ignored(args, ["--wait"], "it is for --verify")
    job = mirror_jobs.verify_mirror if args.verify else mirror_jobs.run_mirror
    return options.run_bulk(lambda source: job(source, target, options, args))


def _promote(options: Options, args: Namespace) -> int:
    from kvstore.cli.standby.switch_jobs import run_promote  # noqa: PLC0415 - not for --help

    return options.run_bulk(lambda client: run_promote(client, options, args))


def _switchover(options: Options, args: Namespace) -> int:
    from kvstore.cli.standby.switch_jobs import run_switchover  # noqa: PLC0415 - not for --help

    target = _target_options(options, args)
    return options.run_bulk(lambda source: run_switchover(source, target, options, args))
