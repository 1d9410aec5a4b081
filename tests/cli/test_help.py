"""`kvstore --help` groups the commands."""

import re

from kvstore.cli.commands import HELP_SECTIONS, subcommands
from tests.conftest import Command


def test_every_command_is_listed_once_under_a_heading(command: Command) -> None:
    blocks = re.findall(r"^(.+):\n((?:  .*\n)+)", command("--help").out.decode(), re.MULTILINE)
    listed = [
        line.split()[0]
        for heading, lines in blocks
        if heading in HELP_SECTIONS
        for line in lines.splitlines()
    ]
    assert sorted(listed) == sorted(subcommands())


def test_the_overview_suggests_a_first_command_and_fits_80_columns(command):
    text = command("--help").out.decode()
    assert "kvstore local up" in text
    assert [line for line in text.splitlines() if len(line) > 80] == []
