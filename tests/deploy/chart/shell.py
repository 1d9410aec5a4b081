"""Reads the commands of the manual, and runs them in a folder that stands for the checkout."""

import os
import re
import subprocess
from pathlib import Path

from tests.deploy.chart.rendering import CHART, ROOT, CommandFailed
from tests.support.warm_commands import warm_path

DEPLOYING = ROOT / "docs" / "operate" / "deploying.md"
CHART_README = CHART / "README.md"


def section(page: Path, heading: str) -> str:
    return re.split(r"\n#+ ", page.read_text().partition(f"# {heading}\n")[2])[0]


def commands_under(page: Path, heading: str) -> list[str]:
    """Returns the blocks of commands under a heading, without their prompts."""
    blocks = re.findall(r"```console\n(.*?)```", section(page, heading), re.DOTALL)
    return [re.sub(r"(?m)^\$ ", "", block) for block in blocks]


def run_shell(commands: str, folder: Path) -> str:
    """Returns the output of the commands. Raises CommandFailed at the first that fails."""
    if not (folder / "deploy").exists():
        (folder / "deploy").symlink_to(ROOT / "deploy")
    finished = subprocess.run(
        ["bash", "-e", "-o", "pipefail", "-c", commands],
        cwd=folder,
        env={**os.environ, "PATH": warm_path()},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    if finished.returncode:
        raise CommandFailed(finished.stdout + finished.stderr)
    return finished.stdout
