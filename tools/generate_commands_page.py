"""Generates the commands in docs/reference/cli.md from their help, or verifies them with --check.

The rules and examples at the top of that page are written by hand.
"""

import re
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from kvstore.cli.commands import COMMANDS, HELP_SECTIONS, is_group, parser_of, subcommands

TARGET: Final = Path(__file__).resolve().parent.parent / "docs" / "reference" / "cli.md"
MARK: Final = "<!-- from here on written by tools/generate_commands_page.py -->\n"
_NAMES: Final = "|".join(map(re.escape, sorted(COMMANDS, key=len, reverse=True)))
_LITERAL: Final = re.compile(
    r"""(docs/[\w/-]+\.md(?:\#[\w-]+)?                       # a page of the manual
        |\{"(?:[^{}]|\{(?:[^{}]|\{[^{}]*\})*\})*\}           # a JSON object
        |(?<!\w)'[^'\s]*[{;][^'\s]*'                         # a quoted template
        |\bkvstore\ (?:NAMES)\b(?:\ --[a-z-]+)*              # a command
        |(?<![\w-])--[a-z][a-z-]*\*?                         # an option
        |\b[A-Z]+(?:_[A-Z]+)+\b                              # a variable
        |\b(?:kvstore_\w+|(?:s3|rediss?)://[\w/]*))          # a metric or a URL
    """.replace("NAMES", _NAMES),
    re.VERBOSE,
)
_SHARED_ROWS_MIN: Final = 4
"""A subcommand refers to the first one of its group if it has that many of the same options."""


def render() -> str:
    """Returns a section for each heading of `kvstore --help`, with the help of its commands."""
    blocks = [MARK.rstrip()]
    for heading, words in HELP_SECTIONS.items():
        names = [name for word in words.split() for name in _commands_under(word)]
        blocks.append(f"## {heading.capitalize()}")
        blocks.append(", ".join(f"[`{name}`](#kvstore-{name.replace(' ', '-')})" for name in names))
        for name in names:
            blocks += _command(name)
    return "\n\n".join(blocks) + "\n"


def _commands_under(word: str) -> list[str]:
    return [f"{word} {each}" for each in subcommands(word)] if is_group(word) else [word]


def _command(name: str) -> Iterator[str]:
    parser = parser_of(name)
    yield f"### `kvstore {name}`"
    yield f"`{parser.usage_line()}`"
    yield from _blocks(parser.description or "")
    rows = parser.own_arguments()
    first = _commands_under(name.partition(" ")[0])[0]
    shared = (
        [] if first == name else [row for row in parser_of(first).own_arguments() if row in rows]
    )
    if len(shared) >= _SHARED_ROWS_MIN:
        rows = [row for row in rows if row not in shared]
        yield f"It also takes the options of [`{first}`](#kvstore-{first.replace(' ', '-')})."
    if rows:
        cells = [(f"`{usage}`", _markdown(meaning)) for usage, meaning in rows]
        lines = [
            "| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in cells
        ]
        yield "\n".join(["| argument | meaning |", "| --- | --- |", *lines])
    yield from _blocks(parser.epilog or "")


def _blocks(text: str) -> Iterator[str]:
    """Converts help to Markdown. As in a terminal, a block with indented lines keeps its layout."""
    for block in filter(None, text.strip("\n").split("\n\n")):
        title, _, body = block.partition("\n")
        if title == "examples:":
            yield f"```sh\n{textwrap.dedent(body)}\n```"
        elif "\n " in block:
            yield f"```text\n{textwrap.dedent(block)}\n```"
        else:
            yield _markdown(block)


def _markdown(text: str) -> str:
    """Marks options, variables and JSON as code, links pages, and escapes the rest."""
    converted = []
    for quoted, words in enumerate(" ".join(text.split()).split("`")):
        for index, part in enumerate(["", words] if quoted % 2 else _LITERAL.split(words)):
            if index % 2 == 0:
                converted.append(re.sub(r"[\\*<$]|\[(?=\^)|\b_|_\b", r"\\\g<0>", part))
            elif part.startswith("docs/"):
                converted.append(f"[{part}](../{part.removeprefix('docs/')})")
            else:
                converted.append(f"`{part}`")
    return "".join(converted)


def main() -> None:
    """Writes the commands, or with --check verifies that they are up to date."""
    page = TARGET.read_text()
    text = page.partition(MARK)[0] + render()
    if "--check" not in sys.argv[1:]:
        TARGET.write_text(text)
    elif page != text:
        sys.exit("docs/reference/cli.md is out of date: run `make docs` and commit the result")


if __name__ == "__main__":
    main()
