"""`kvstore role`: manages the permissions that apply with --auth on."""

from __future__ import annotations

from argparse import Namespace
from typing import TYPE_CHECKING

from kvstore.cli.admin.users import add_name, apply_access_change, apply_removal, no_such, users_of
from kvstore.cli.options import Options, Output, keep_spaces, write_rows
from kvstore.cli.parser import Parser, argument_bytes
from kvstore.codec.text import prefix_option, to_cell, to_json
from kvstore.console.printing import print_message, write_json

if TYPE_CHECKING:
    from kvstore.client.admin.access import UserManager
    from kvstore.security.access import Role

_COLUMNS = ("role", "read", "write", "admin")


def add_set(parser: Parser) -> None:
    """Set what the users of a role may do. This replaces the role's earlier permissions.

    --read and --write take a key prefix, and may be repeated.

    examples:
      kvstore role set app --read app/ --write app/
      kvstore role set reports --read app/ --read web/
      kvstore role set root --read-all --write-all --admin

    JSON: {"role"}.
    """
    add_name(parser, "role", "A name of letters, digits, '.', '_', '@' and '-'.")
    for right, doing in (("read", "reading"), ("write", "writing")):
        flag, text = f"--{right}", f"Allow {doing} keys with this prefix."
        parser.option(f"{flag} PREFIX", text, argument_bytes, action="append", default=[])
        text = f"Allow {doing} all keys."
        parser.add_argument(
            f"{flag}-all", dest=right, action="append_const", const=b"", default=[], help=text
        )
        parser.advice_if_empty[flag] = f"that means all keys: give a prefix, or {flag}-all"
    parser.switch("--admin", "Allow managing the cluster, including its users.")
    parser.set_defaults(run=_set)


def _set(options: Options, args: Namespace) -> None:
    from kvstore.security.access import Role  # noqa: PLC0415 - not for --help

    role = Role(args.role, tuple(args.read), tuple(args.write), args.admin)
    apply_access_change(
        options, lambda users: users.set_role(role), _describe_role(role), role=role.name
    )
    for right, prefixes in (("read", role.read), ("write", role.write)):
        for pattern in (each for each in prefixes if each.endswith(b"*")):
            instead = prefix_option(pattern.rstrip(b"*"), f"--{right}") or f" --{right}-all"
            print_message(f"* in {to_cell(pattern)} is no pattern; did you mean{instead}?")


def add_remove(parser: Parser) -> None:
    """Remove a role, also from the users that have it.

    examples:
      kvstore role remove app

    The command can be repeated: if there is no such role, it says so and exits with 0.

    JSON: {"role", "changed"}.
    """
    add_name(parser, "role", "Which role.")
    parser.set_defaults(run=_remove)


def _remove(options: Options, args: Namespace) -> None:
    role = args.role

    async def remove(users: UserManager) -> str:
        if await users.remove_role(role):
            return ""
        _users, found = await users.fetch(omit_prefixes=True)
        return no_such("role", role, found)

    apply_removal(options, remove, f"role {role} is removed", role=role)


def add_list(parser: Parser) -> None:
    """List all roles, and what they allow.

    examples:
      kvstore role list
      kvstore role list --output json

    JSON: {"roles": [{"role", "read", "write", "admin"}]}.
    """
    parser.set_defaults(run=_list)


def _list(options: Options, _args: Namespace) -> None:
    _users, found = options.run(lambda client: users_of(client).fetch())
    if options.output is Output.JSON:
        roles = [
            {
                "role": role.name,
                "read": [to_json(each) for each in role.read],
                "write": [to_json(each) for each in role.write],
                "admin": role.is_admin,
            }
            for role in found
        ]
        write_json({"roles": roles})
        return
    rows = [
        (
            role.name,
            _format_prefixes(role.read, options.output),
            _format_prefixes(role.write, options.output),
            "yes" if role.is_admin else "no",
        )
        for role in found
    ]
    write_rows(options.output, "", _COLUMNS, rows)


def _describe_role(role: Role) -> str:
    read, write = (
        _format_prefixes(role.read) or "nothing",
        _format_prefixes(role.write) or "nothing",
    )
    admin = ", and may manage the cluster" if role.is_admin else ""
    return f"role {role.name} may read {read} and write {write}{admin}"


def _format_prefixes(
    prefixes: tuple[bytes, ...], output: Output | None = Output.TABLE
) -> str | None:
    cells = (f"{keep_spaces(output, to_cell(each))}…" if each else "(all)" for each in prefixes)
    return " ".join(cells) or None
