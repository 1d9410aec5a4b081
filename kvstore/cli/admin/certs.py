"""`kvstore certs`: creates a CA, and certificates for nodes and users."""

from __future__ import annotations

from argparse import Namespace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from kvstore.cli.ignored_options import report_ignored
from kvstore.cli.parser import Parser, integer
from kvstore.console.printing import print_message
from kvstore.errors import ConfigurationError
from kvstore.parsing.values import split_list
from kvstore.system.machine import expand_home

if TYPE_CHECKING:
    from kvstore.cli.options import Options

_DAYS_MAX = 3650


def add_create(parser: Parser) -> None:
    """Create certificates for nodes and users, and a CA that signs them.

    DIR gets ca.pem, ca.key, and two files for each name: n1.pem and n1.key. If DIR already has a
    CA, that CA signs, and the files of the names given here are replaced. Nodes reload replaced
    files within seconds.

    Give each node ca.pem and its own two files. Clients need ca.pem. Keep ca.key away from both:
    whoever has it can impersonate any node and any user.

    examples:
      kvstore certs create certs --nodes n1,n2,n3 --hosts 10.0.0.1,10.0.0.2,10.0.0.3
      kvstore certs create certs --users ada

    The certificate of a node always includes localhost, 127.0.0.1, ::1 and the node's name.

    A certificate and its key are replaced together, even if the power fails. After an interruption,
    both may be symbolic links into a hidden directory, until you run the command again. On Windows,
    and on file systems without links, they are replaced one after the other.
    """
    parser.add_argument("folder", metavar="DIR", type=Path, help="The folder of the certificates.")
    parser.option("--nodes NAME,…", "Names of nodes, as in --node-id.")
    parser.option("--users NAME,…", "Names of users.")
    text = (
        "Host names and addresses by which other gRPC clients reach the nodes. Clients of"
        " kvstore do not need them."
    )
    parser.option("--hosts HOST,…", text)
    text = "How long the certificates are valid. The CA's is for ten years. [default: 365]"
    parser.option("--days N", text, integer(1, _DAYS_MAX))
    parser.set_defaults(run=_create)


def _create(_options: Options, args: Namespace) -> None:
    from kvstore.security import certificates  # noqa: PLC0415 - not for --help

    nodes, users, hosts = (split_list(each or "") for each in (args.nodes, args.users, args.hosts))
    if not nodes and not users:
        raise ConfigurationError("no names were given: pass --nodes n1,n2,n3 or --users NAME")
    if not nodes:
        report_ignored(args, ["--hosts"], "only the certificates of --nodes name hosts")
    folder = expand_home(args.folder)
    days = args.days or certificates.DAYS_DEFAULT
    is_new = certificates.create_certificates(folder, nodes, users, hosts, days)
    if is_new:
        print_message(f"made a CA; keep {folder / 'ca.key'} away from nodes and clients")
    names = ", ".join((*nodes, *users))
    print_message(f"made certificates and keys of {names} in {folder}")
    ca_end = certificates.read_certificates(folder / "ca.pem")[0].not_valid_after_utc
    if not is_new and ca_end < datetime.now(UTC) + timedelta(days=days):
        print_message(
            f"they work only until the CA expires, on {ca_end:%Y-%m-%d}: {certificates.REPLACE_CA}"
        )
