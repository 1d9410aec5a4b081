"""Builds and parses the names of segment files and spare files, without I/O."""

from typing import Final

_SEGMENT_SUFFIX: Final = ".segment"
_SPARE_SUFFIX: Final = ".spare"
_DIGITS: Final = 16


def segment_name(segment: int) -> str:
    """Returns the file name of a segment."""
    return f"{segment:0{_DIGITS}x}{_SEGMENT_SUFFIX}"


def spare_name(number: int) -> str:
    """Returns the name of a spare file, preallocated for a future segment. `number` is
    arbitrary."""
    return f"{number:0{_DIGITS}x}{_SPARE_SUFFIX}"


def segment_of_name(name: str) -> int | None:
    """Returns the segment number in file name `name`, or None if it is not a segment's name."""
    return _number(name, _SEGMENT_SUFFIX)


def is_spare_name(name: str) -> bool:
    """Returns whether `name` is the name of a spare file."""
    return _number(name, _SPARE_SUFFIX) is not None


def _number(name: str, suffix: str) -> int | None:
    digits = name.removesuffix(suffix)
    if digits == name or len(digits) != _DIGITS or not set(digits) <= set("0123456789abcdef"):
        return None
    return int(digits, 16)
