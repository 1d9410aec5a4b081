"""Asks git what has changed, for the tools that check only a change."""

import subprocess
from pathlib import Path


class GitError(Exception):
    """Git refused a command, usually because a revision is unknown."""


def git(tree: Path, *arguments: str) -> str:
    """Returns the output of a git command in the checkout `tree`."""
    done = subprocess.run(
        ["git", *arguments], cwd=tree, capture_output=True, text=True, check=False
    )
    if done.returncode != 0:
        reason = done.stderr.strip().partition("\n")[0] or f"exit code {done.returncode}"
        raise GitError(f"git {' '.join(arguments)}: {reason}")
    return done.stdout


def fork_point(tree: Path, revision: str) -> str:
    """Returns the last commit that `revision` and the checkout have in common."""
    return git(tree, "merge-base", revision, "HEAD").strip()


def changed_since(tree: Path, revision: str) -> set[str]:
    """Returns the files added, changed or deleted since `revision`, whether committed or not."""
    tracked = git(tree, "diff", "--name-only", "--no-renames", "-z", fork_point(tree, revision))
    untracked = git(tree, "ls-files", "--others", "--exclude-standard", "-z")
    return set((tracked + untracked).split("\0")) - {""}
