"""Runs a campaign of tests/campaigns.toml for the Makefile, which sets PATH, JOBS and CHAOS."""

import os
import subprocess
import sys
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, NoReturn

_TABLE: Final = Path(__file__).parents[1] / "tests" / "campaigns.toml"


def read_table() -> dict[str, dict[str, Any]]:
    """Returns the campaigns by name."""
    return tomllib.loads(_TABLE.read_text())


def command_of(campaign: Mapping[str, Any]) -> str:
    """Returns the shell command that runs `campaign`."""
    if "command" in campaign:
        return str(campaign["command"])
    options = "--dist worksteal --numprocesses $JOBS" if campaign.get("parallel") else "-s"
    return f"python -m pytest {' '.join(campaign['tests'])} -m chaos {options}"


def main(name: str) -> NoReturn:
    """Replaces this process with the campaign `name`. For another name, lists all campaigns."""
    campaigns = read_table()
    if name not in campaigns:
        for each, campaign in campaigns.items():
            print(f"make {each:19} {campaign['about']}")
        sys.exit(0 if name == "chaos-list" else 2)
    needs = campaigns[name].get("needs", "environment")
    if code := subprocess.call(["make", "--no-print-directory", needs]):
        sys.exit(code)
    command = command_of(campaigns[name])
    print(command, flush=True)
    os.execv("/bin/sh", ["sh", "-c", command])


if __name__ == "__main__":
    main(sys.argv[1])
