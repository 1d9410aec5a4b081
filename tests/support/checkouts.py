"""Tiny git repositories, for the tests of tools that look at changes."""

from collections.abc import Mapping
from pathlib import Path

from tools.changes import git


def write(tree: Path, files: Mapping[str, str]) -> None:
    """Writes each text to its path below `tree`."""
    for name, text in files.items():
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        (tree / name).write_text(text)


def commit(tree: Path) -> None:
    """Commits all files in `tree`, which becomes a repository if it is not one yet."""
    git(tree, "init", "--quiet")
    git(tree, "add", "--all")
    author = ("-c", "user.name=Test", "-c", "user.email=test@example.com")
    git(tree, *author, "-c", "commit.gpgsign=false", "commit", "--quiet", "--message", "Change")
