"""Colour-blind users can tell the nodes apart, and no node's colour looks like a warning."""

import math
import re
from collections.abc import Sequence
from itertools import combinations
from pathlib import Path

import pytest

STYLE = Path(__file__).parents[2] / "kvstore" / "dashboard" / "page" / "base.css"
DISTANCE_MIN = 0.08
"""In OKLab, where 0.02 can just be told apart side by side."""
HUE_DEGREES_MIN = 40

# Machado, Oliveira and Fernandes 2009, severity 1; in linear RGB.
EYES = {
    "all colours": ((1, 0, 0), (0, 1, 0), (0, 0, 1)),
    "no red": (
        (0.152286, 1.052583, -0.204868),
        (0.114503, 0.786281, 0.099216),
        (-0.003882, -0.048116, 1.051998),
    ),
    "no green": (
        (0.367322, 0.860646, -0.227968),
        (0.280085, 0.672501, 0.047413),
        (-0.011820, 0.042940, 0.968881),
    ),
    "no blue": (
        (1.255528, -0.076749, -0.178779),
        (-0.078411, 0.930809, 0.147602),
        (0.004733, 0.691367, 0.303900),
    ),
}
TO_CONE = (
    (0.4122214708, 0.5363325363, 0.0514459929),
    (0.2119034982, 0.6806995451, 0.1073969566),
    (0.0883024619, 0.2817188376, 0.6299787005),
)
TO_LAB = (
    (0.2104542553, 0.7936177850, -0.0040720468),
    (1.9779984951, -2.4285922050, 0.4505937099),
    (0.0259040371, 0.7827717662, -0.8086757660),
)


def times(matrix: Sequence[Sequence[float]], vector: Sequence[float]) -> list[float]:
    return [sum(a * b for a, b in zip(row, vector, strict=True)) for row in matrix]


def seen(colour: str, eyes: str) -> list[float]:
    """Converts a colour such as #55a59b to OKLab, as seen with the colour vision `eyes`."""
    parts = [int(colour[at : at + 2], 16) / 255 for at in (1, 3, 5)]
    linear = [c / 12.92 if c <= 0.04045 else ((c + 0.055) / 1.055) ** 2.4 for c in parts]
    left = [min(1.0, max(0.0, c)) for c in times(EYES[eyes], linear)]
    return times(TO_LAB, [max(0.0, c) ** (1 / 3) for c in times(TO_CONE, left)])


def hue(colour: str) -> float:
    _lightness, a, b = seen(colour, "all colours")
    return math.degrees(math.atan2(b, a))


def colours(name: str, theme: int) -> list[str]:
    """The values of the variables that match the pattern `name`."""
    pairs = re.findall(rf"--{name}: light-dark\((#\w{{6}}), (#\w{{6}})\)", STYLE.read_text())
    return [pair[theme] for pair in pairs]


@pytest.mark.parametrize("eyes", EYES)
@pytest.mark.parametrize("theme", [0, 1], ids=["light", "dark"])
def test_node_colours_are_distinguishable_with_colour_blindness(theme: int, eyes: str) -> None:
    nodes = colours(r"node-\d", theme)
    assert len(nodes) == 8
    for one, other in combinations(nodes, 2):
        distance = math.dist(seen(one, eyes), seen(other, eyes))
        assert distance >= DISTANCE_MIN, f"{one} and {other} look alike: {distance:.3f}"


@pytest.mark.parametrize("alarm", ["warning", "trouble"])
@pytest.mark.parametrize("theme", [0, 1], ids=["light", "dark"])
def test_no_node_has_the_hue_of_an_alarm(theme: int, alarm: str) -> None:
    (reserved,) = colours(alarm, theme)
    for colour in colours(r"node-\d", theme):
        apart = abs(math.remainder(hue(colour) - hue(reserved), 360))
        assert apart >= HUE_DEGREES_MIN, f"{colour} looks like {alarm}"
