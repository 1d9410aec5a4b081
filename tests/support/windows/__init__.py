"""Simulates Python on Windows; see sitecustomize.py."""

_NEED_LINUX = ("serve", "local", "inspect", "simulate", "chaos", "redis", "http")


def needs_linux(command: str) -> bool:
    """Returns whether `command`, such as "local up", refuses to run on Windows."""
    return command.partition(" ")[0] in _NEED_LINUX
