"""Parses a command line, and runs the command that it names."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from kvstore.cli.commands import NODE, find, parser_of
from kvstore.cli.exits import ExitCode
from kvstore.cli.options import Options, given_options, options_from_environment
from kvstore.cli.printing import OutputLost, write_line


def run(argv: Sequence[str], below: Options | None = None, *, identity: bytes | None = None) -> int:
    """Runs the command in `argv` and returns its exit code; raises what the command raises.

    `defaults` supplies the shared options that `argv` lacks; if None, the environment does.
    `client_id` is set if the fast path has already sent the command's write. Retrying under the
    same id applies the write only once.
    """
    top = parser_of("")
    before = top.read(argv or ["--help"])
    if before.alone:
        return _run_alone(before.alone)
    if before.words[:1] == ["help"]:
        return run([*before.words[1:], "--help"], below)
    name, rest = find(before.words)
    typed = parser_of(name).read(rest)
    below = below or (Options() if name == NODE else options_from_environment(top))
    options = given_options(typed).over(given_options(before)).over(below)
    if identity is not None:
        options = replace(options, identity=identity)
    try:
        code: int | None = typed.run(options, typed)
    except BrokenPipeError as problem:  # the output file is a named pipe
        raise OutputLost(problem) from problem
    return code or ExitCode.DONE


def _run_alone(option: str) -> int:
    """Runs an option that takes no command, such as --version."""
    if option == "--version":
        from importlib.metadata import version  # noqa: PLC0415 - seldom

        from kvstore.system.machine import COMPILED, installed_form  # noqa: PLC0415

        form = f" ({COMPILED})" if installed_form() == COMPILED else ""
        write_line(f"kvstore {version('kvstore')}{form}")
        return ExitCode.DONE
    from kvstore.cli.completion import install_script, show_script  # noqa: PLC0415 - seldom

    return show_script() if option == "--show-completion" else install_script()
