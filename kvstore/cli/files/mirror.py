"""The arguments and help of `mirror`. `mirror_jobs` does the work."""

from __future__ import annotations

from argparse import Namespace

from kvstore.cli.options import Options
from kvstore.cli.parser import Parser, argument_bytes, duration
from kvstore.errors import ConfigurationError


def add_mirror(parser: Parser) -> None:
    """Keep another cluster up to date.

    The command copies all keys with their TTLs, and then applies every change until it is stopped.
    The target may have any number of nodes and partitions. No other client should write there.

    The mirror saves its position in the target, and continues from there after a restart. If the
    source no longer has the changes since then, it copies again and removes stale keys. A second
    mirror of the same prefix takes over, and the first exits with code 6.

    After a recovery of the source, the target may have the last copy of some writes. The mirror
    then exits with code 5, and starts again only with --overwrite.

    The lag is an upper bound: the target has every write that is older. Keys arrive independently,
    so the target may show half of a transaction until the mirror has caught up.

    --endpoints, --tls-* and --token-file are for the source. The target never gets these
    credentials: give its own with the options --to-*.

    --verify only compares, and exits with code 1 if a key still differs after --wait.

    examples:
      kvstore mirror --to 10.0.1.1:7001,10.0.1.2:7001
      kvstore mirror --to standby:7001 --prefix app/ --to-tls-ca ca.pem --to-token-file b.token
      kvstore mirror --to standby:7001 --verify
    """
    add = parser.option
    add("--to HOST:PORT,…", "Nodes of the target cluster. Required.")
    add("--prefix P", "Only keys with the prefix P.", argument_bytes)
    parser.switch("--verify", "Compare both clusters, and change nothing.")
    add("--wait TIME", "How long --verify waits for a key.", duration(or_zero=True))
    parser.switch("--overwrite", "Copy everything anew, and delete what only the target has.")
    add("--interval TIME", "How often to print the lag.", duration())
    add("--to-tls-ca FILE", "As --tls-ca, for the target.")
    add("--to-tls-cert FILE", "As --tls-cert, for the target.")
    add("--to-tls-key FILE", "As --tls-key, for the target.")
    add("--to-token-file FILE", "As --token-file, for the target.")
    parser.extra_argument_hint = "--to {}"
    parser.set_defaults(run=_mirror, prefix=b"", interval=10.0, wait=5.0)


def _mirror(options: Options, args: Namespace) -> int:
    from kvstore.cli.files.mirror_jobs import run_mirror, verify_mirror  # noqa: PLC0415 - not for --help

    if not args.to:
        raise ConfigurationError("--to is missing: name nodes of the target cluster")
    if args.verify and args.overwrite:
        raise ConfigurationError("--verify changes nothing, so it excludes --overwrite")
    if (args.to_tls_cert or args.to_tls_key) and not args.to_tls_ca:
        raise ConfigurationError("--to-tls-ca is missing: a certificate for the target needs it")
    target = Options(
        args.to,
        options.timeout_s,
        tls_ca=args.to_tls_ca,
        tls_cert=args.to_tls_cert,
        tls_key=args.to_tls_key,
        token_file=args.to_token_file,
    )
    job = verify_mirror if args.verify else run_mirror
    return options.run(lambda source: job(source, target, options, args))
