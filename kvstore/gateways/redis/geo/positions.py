"""Positions on the Earth, their distances, and their encoding as scores.

A score is a geohash: the column and the row of a cell in a grid, with their bits interleaved. So
the members in a cell of any coarser grid have consecutive scores. The constants are those of Redis,
which makes scores and distances equal.
"""

import math
from typing import Final, NamedTuple

LONGITUDE_MAX: Final = 180.0
LATITUDE_MAX: Final = 85.05112878
"""The limit of the Web Mercator projection."""
EARTH_RADIUS_M: Final = 6372797.560856
GRID_BITS: Final = 26
"""The finest grid has 2 ** GRID_BITS columns, and as many rows."""

_BASE32: Final = b"0123456789bcdefghjkmnpqrstuvwxyz"


class Position(NamedTuple):
    """A position in degrees."""

    longitude: float
    latitude: float

    def cell(self, bits: int, latitude_max: float = LATITUDE_MAX) -> tuple[int, int]:
        """Returns the column and the row of the position in a grid of 2 ** `bits` columns."""
        return _index(self.longitude, LONGITUDE_MAX, bits), _index(
            self.latitude, latitude_max, bits
        )

    def score(self) -> int:
        """Returns the score that stands for the position."""
        return interleave(*self.cell(GRID_BITS))

    def geohash(self) -> bytes:
        """Returns the standard geohash of 11 characters, whose grid reaches to the poles."""
        bits = interleave(*self.cell(GRID_BITS, 90.0))
        return bytes(_BASE32[bits >> shift & 31] for shift in range(47, 0, -5)) + b"0"

    def distance_m(self, other: Position) -> float:
        """Returns the distance along a great circle, by the haversine formula."""
        own, others = math.radians(self.latitude), math.radians(other.latitude)
        across = math.sin((math.radians(other.longitude) - math.radians(self.longitude)) / 2)
        if not across:
            return EARTH_RADIUS_M * abs(others - own)
        along = math.sin((others - own) / 2)
        haversine = along * along + math.cos(own) * math.cos(others) * across * across
        return 2 * EARTH_RADIUS_M * math.asin(min(math.sqrt(haversine), 1))


def position_of(score: float) -> Position:
    """Returns the center of the cell that `score` names. Every score gives a valid position."""
    digits = f"{int(score) % (1 << 64) if math.isfinite(score) else 0:064b}"
    column, row = int(digits[::2], 2), int(digits[1::2], 2)
    return Position(_center(column, LONGITUDE_MAX), _center(row, LATITUDE_MAX))


def interleave(column: int, row: int) -> int:
    """Returns the geohash of a cell. Reading binary digits in base 4 spreads them apart."""
    return int(f"{column:b}", 4) << 1 | int(f"{row:b}", 4)


def _index(degrees: float, limit: float, bits: int) -> int:
    return math.floor((degrees + limit) / (2 * limit) * (1 << bits))


def _center(index: int, limit: float) -> float:
    low, high = (edge / (1 << GRID_BITS) * (2 * limit) - limit for edge in (index, index + 1))
    return min((low + high) / 2, limit)
