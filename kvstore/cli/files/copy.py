"""The arguments and help of `copy`. `copy_job` does the work."""

from argparse import Namespace

from kvstore.cli.options import Options
from kvstore.cli.parser import Parser, argument_bytes
from kvstore.cli.standby.standby import add_target_login
from kvstore.cli.suggestions import target_options
from kvstore.codec.text import prefix_option
from kvstore.console.printing import print_message
from kvstore.errors import ConfigurationError


def add_copy(parser: Parser) -> None:
    """Copy keys to another prefix, or to another cluster.

    The command copies the keys as they were at one moment, and each copy expires when its original
    does. It leaves out locks and the state of a mirror. In one cluster, neither prefix may begin
    with the other. If the target has keys, the command needs --overwrite, which replaces the keys
    of the same names and keeps all others.

    The command reads and checks all keys before it writes one, so TMPDIR needs room for them, and a
    refusal has changed nothing. The keys then appear in batches, so let nobody use the target until
    the command ends. To finish an interrupted copy, repeat it with --overwrite. It then copies a
    new moment, and names the keys that only the target has.

    --endpoints, --tls-* and --token-file are for the source. The cluster of --to never gets these
    credentials: give its own with the options --to-*.

    examples:
      kvstore copy --prefix tenant/acme/ --to-prefix tenant/acme-test/
      kvstore copy --prefix run/ --match 'run/*/state' --to-prefix saved/ --dry-run
      kvstore copy --prefix redis/ --to-prefix '{jobs}/'
      kvstore copy --all --to staging:7001 --to-token-file staging.token

    You need the right to read the whole source prefix, and to read and write the whole target
    prefix. Large Redis collections are copied only as whole databases, and not into a database that
    has other large collections. The exit code is 4 if the command fails after it began to write.

    JSON: {"records", "overwritten", "kept", "locks_left_out", "dry_run", "seconds",
    "records_per_second"}.
    """
    parser.prefix_option("Copy the keys with the prefix P.")
    parser.match_option()
    parser.option("--to-prefix P", "What replaces --prefix in the new keys.", argument_bytes)
    parser.option("--to HOST:PORT,…", "Nodes of the target cluster. [default: the same cluster]")
    add_target_login(parser)
    parser.switch(
        "--overwrite", "Copy even if the target has keys, and replace those of the same names."
    )
    parser.switch("--dry-run", "Read and check the keys, count them, and write nothing.")
    parser.extra_argument_hint = "--prefix before the source, and --to-prefix before the target"
    parser.set_defaults(run=_copy)


def _copy(options: Options, args: Namespace) -> None:
    from kvstore.cli.files.copy_job import run_copy  # noqa: PLC0415 - not for --help

    if args.prefix is None:
        part = ", which --to-prefix replaces" if args.to_prefix else ", or --all for all keys"
        raise ConfigurationError(f"copy needs --prefix{part}")
    if args.to and args.to.endswith("/") and "://" not in args.to:
        raise ConfigurationError("--to names a cluster; give a prefix as --to-prefix")
    _warn_of_a_missing_slash(args.prefix, args.to_prefix)
    if not args.to and target_options(args):
        raise ConfigurationError("--to is missing: the options --to-* log in to that cluster")
    if not args.to and args.to_prefix is None:
        raise ConfigurationError("copy needs a target: give --to-prefix, --to, or both")
    run_copy(options, args)


def _warn_of_a_missing_slash(source: bytes, target: bytes | None) -> None:
    """Points out a slash that ends only one prefix, and would vanish or double in each key."""
    if target is None:
        return
    for flag, prefix, other in (("--prefix", source, target), ("--to-prefix", target, source)):
        if prefix[-1:].isalnum() and other.endswith(b"/"):
            whole = prefix_option(prefix + b"/", flag)
            print_message(f"warning: only one prefix ends with a slash; did you mean{whole}?")
