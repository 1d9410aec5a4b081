"""Reads the value of a setting that is on or off."""


def is_on(value: object) -> bool:
    """Returns whether a node's settings would read `value` as true."""
    return str(value).lower() in ("true", "t", "yes", "y", "on", "1")
