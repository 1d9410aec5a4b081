"""Completes the commands that messages suggest, so that they work as printed.

A suggested command needs the typed options that select a cluster and log in. Without them, it would
go to the default cluster. Variables and the config file apply to it anyway.
"""

import re
from argparse import Namespace
from collections.abc import Mapping
from typing import Final

from kvstore.cli.ignored_options import CONNECTION_OPTIONS
from kvstore.cli.options import Options, given_options
from kvstore.cli.parser import shell_word
from kvstore.codec.text import prefix_option

_SHELL_WORD: Final = r"""(?:'[^']*'|"'"|[\w@%+=:,./$-])+"""
_SUGGESTION: Final = re.compile(
    r"kvstore (?:status|nodes|hot|promote|recover|leaders spread|rebalance status"
    r"|(?:user|role) list|explain KEY|user token (?:USER|\S+(?= --revoke))"
    r"|node (?:drain|undrain|remove) \w[\w.-]*(?<!\.))\b"
    rf"(?: --(?:all|force|wait|dead|rolled-back|output table|prefix[ =]{_SHELL_WORD}(?<![.,:])))*+"
    r"(?!` (?:is|has) | is )"
)
"""Matches the commands that the sentences of nodes and of the client suggest, unless such a command
is the subject of a statement."""
_TARGET_OPTIONS: Final = ("--to", "--to-tls-ca", "--to-tls-cert", "--to-tls-key", "--to-token-file")
_NAMED_SIDE: Final = re.compile("` on the (source|target)")


def connection_options(args: Namespace, *, with_login: bool = True) -> str:
    """Returns the typed options that select a cluster and log in, each after a space."""
    return spelled_out(given_options(args), with_login=with_login)


def spelled_out(given: Options, *, with_login: bool = True) -> str:
    """Returns those of `given` that select a cluster and log in, each after a space."""
    names = CONNECTION_OPTIONS if with_login else ("--endpoints", "--tls-ca")
    return _joined({name: getattr(given, name[2:].replace("-", "_")) for name in names})


def target_options(args: Namespace) -> str:
    """Returns the typed options that select a target cluster and log in, each after a space."""
    return _joined({name: getattr(args, name[2:].replace("-", "_")) for name in _TARGET_OPTIONS})


def for_this_cluster(text: str, args: Namespace) -> str:
    """Adds `connection_options` to the commands that `text` suggests, unless it has them."""
    options = connection_options(args)
    return text if options in text else _SUGGESTION.sub(lambda found: found[0] + options, text)


def for_either_cluster(text: str, args: Namespace) -> str:
    """Completes the commands that a message of `mirror`, `switchover` or `copy` suggests.

    A command is for the cluster that the words after it name, or else that the message begins with.
    """
    to = (args.to, args.to_tls_ca, args.to_tls_cert, args.to_tls_key, args.to_token_file)
    options = {
        "source": connection_options(args),
        "target": _joined(dict(zip(CONNECTION_OPTIONS, to, strict=True)))
        if args.to
        else connection_options(args),
    }
    mirrored = b"" if hasattr(args, "to_prefix") else args.prefix

    def completed(found: re.Match[str]) -> str:
        named = _NAMED_SIDE.match(text, found.end())
        side = named[1] if named else text.partition(": ")[0]
        prefix = prefix_option(mirrored) if found[0] == "kvstore promote" else ""
        return found[0] + prefix + options.get(side, "")

    return _SUGGESTION.sub(completed, text)


def _joined(values: Mapping[str, str | None]) -> str:
    return "".join(f" {name} {shell_word(value)}" for name, value in values.items() if value)
