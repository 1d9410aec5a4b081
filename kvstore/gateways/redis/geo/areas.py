"""The circles and boxes of searches, and the ranges of scores that cover them."""

import math
from typing import Final, NamedTuple

from kvstore.gateways.redis.geo.positions import (
    EARTH_RADIUS_M,
    GRID_BITS,
    LATITUDE_MAX,
    Position,
    interleave,
)

_HALF_EQUATOR_M: Final = 20037726.37
_NEIGHBORS: Final = ((0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1))
"""A cell and its neighbors, in the order in which Redis returns their members if not sorted."""


class SearchArea(NamedTuple):
    """A circle or a box around `center`."""

    center: Position
    half_width_m: float
    half_height_m: float
    is_box: bool

    def distance_m(self, position: Position) -> float | None:
        """Returns the distance of `position` from the center, or None if it lies outside."""
        distance_m = self.center.distance_m(position)
        if not self.is_box:
            return distance_m if distance_m <= self.half_width_m else None
        corner = Position(self.center.longitude, position.latitude)
        is_inside = (
            corner.distance_m(self.center) <= self.half_height_m
            and position.distance_m(corner) <= self.half_width_m
        )
        return distance_m if is_inside else None

    def score_ranges(self) -> list[range]:
        """Returns disjoint ranges that contain the scores of all positions in the area."""
        bits = self._grid_bits()
        while (cells := self._cells(bits)) is None:
            bits -= 1
        shift = 2 * (GRID_BITS - bits)
        hashes = [interleave(*cell) for cell in cells]
        return [range(each << shift, (each + 1) << shift) for each in hashes]

    def _grid_bits(self) -> int:
        """Returns the size of a grid whose cells are about as large as the area."""
        radius_m = self.half_width_m
        if self.is_box:
            radius_m = math.hypot(radius_m, self.half_height_m)
        radius_m = min(max(radius_m, 0.001), _HALF_EQUATOR_M)
        latitude = abs(self.center.latitude)  # cells become narrower towards the poles
        bits = math.ceil(math.log2(_HALF_EQUATOR_M / radius_m)) - 1
        return min(max(bits - (latitude > 66) - (latitude > 80), 1), GRID_BITS)

    def _cells(self, bits: int) -> list[tuple[int, int]] | None:
        """Returns the cells that the area may touch, or None if they exceed three by three."""
        size = 1 << bits
        column, row = (min(index, size - 1) for index in self.center.cell(bits))
        (west, south), (east, north) = (corner.cell(bits) for corner in self._corners())
        reach = max(column - west, east - column, row - south, min(north, size - 1) - row)
        if reach > 1 and bits > 1:
            return None
        cells = [
            ((column + x) % size, row + y)
            for x, y in _NEIGHBORS
            if west <= column + x <= east and south <= row + y <= min(north, size - 1)
        ]
        # The highest longitude and the highest latitude lie just outside the grid.
        cells += [(size, y) for x, y in cells if x in (0, size - 1)]
        cells += [(x, size) for x, y in cells if y == size - 1]
        return list(dict.fromkeys(cells))

    def _corners(self) -> tuple[Position, Position]:
        """Returns the south-west and the north-east of a bounding box. Longitudes do not wrap."""
        longitude, latitude = self.center
        height = math.degrees(self.half_height_m / EARTH_RADIUS_M)
        narrowest = math.cos(math.radians(min(abs(latitude) + height, 90)))
        sine = math.sin(min(self.half_width_m / EARTH_RADIUS_M, math.pi) / 2) / narrowest
        width = math.degrees(2 * math.asin(min(sine, 1)))
        return (
            Position(longitude - width, max(latitude - height, -LATITUDE_MAX)),
            Position(longitude + width, min(latitude + height, LATITUDE_MAX)),
        )
