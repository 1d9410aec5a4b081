"""The consistent hash ring, which maps points of the hash space to nodes.

Each node appears at many positions on the ring of 64-bit hashes; these are its *virtual nodes*.
A point belongs to the first few nodes that are found by walking the ring upward from it. So a
node that joins or leaves affects only the points that it gains or loses (Karger et al.,
"Consistent Hashing and Random Trees", 1997).

That rule alone spreads load unevenly. `assign` therefore places many points at once, and skips
nodes that already have their share (Mirrokni, Thorup, Zadimoghaddam, "Consistent Hashing with
Bounded Loads", 2018). `assign` is used to build the first cluster map. For later changes,
balance.py compares nodes by their `distance` from a point.

The cluster map stores the result as a table, because Raft groups need whole partitions. Later moves
go to the least loaded node. `python -m benchmarks placement` compares that table with hashing
alone, for ten nodes and one copy (benchmarks/results/placement.md).

With 256 partitions, the table leaves the fullest node 2% above the mean, and the hashes over 30%.
But rendezvous hashing and Maglev balance single keys better and need no planner, Maglev looks up
faster, and two partitions for each node, our default, are too coarse for an even spread.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import chain
from typing import Final

from kvstore.cluster.ids import NodeId
from kvstore.cluster.partition.map import NODES_MAX
from kvstore.cluster.partition.ranges import HASH_SPACE

VIRTUAL_NODES: Final = 128


@lru_cache(maxsize=NODES_MAX)
def virtual_nodes(node_id: NodeId, hash64: Callable[[bytes], int]) -> tuple[int, ...]:
    """Returns a node's positions on the ring, sorted. `hash64` must be a uniform 64-bit hash."""
    names = (f"{node_id}#{number}".encode() for number in range(VIRTUAL_NODES))
    return tuple(sorted(map(hash64, names)))


def distance(point: int, positions: Sequence[int]) -> int:
    """Returns the clockwise distance on the ring from `point` to the next of `positions`.

    `positions` must be sorted.
    """
    index = bisect_left(positions, point)
    return (positions[index % len(positions)] - point) % HASH_SPACE


def assign(
    points: Sequence[int],
    count: int,
    capacities: Mapping[NodeId, int],
    hash64: Callable[[bytes], int],
) -> list[tuple[NodeId, ...]]:
    """Returns `count` distinct nodes for each of `points`, without exceeding any node's capacity.

    Each point gets the next nodes on the ring, skipping nodes that are full or whose capacity is
    needed for later points. Points are assigned in the given order; the order of the nodes does not
    matter. Raises ValueError if the capacities are insufficient.
    """
    names = sorted(capacities)
    circle = sorted(
        (position, owner)
        for owner, name in enumerate(names)
        for position in virtual_nodes(name, hash64)
    )
    positions = [position for position, _ in circle]
    owners = [owner for _, owner in circle]
    remaining = _RemainingCapacity([capacities[name] for name in names], len(points), count)
    placed = []
    for point in points:
        remaining.next_point()
        start = bisect_left(positions, point)
        chosen: list[int] = []
        for owner in _distinct(owners, start):
            if remaining.allows(owner):
                remaining.take(owner)
                chosen.append(owner)
            if len(chosen) == count:
                break
        placed.append(tuple(names[owner] for owner in chosen))
    return placed


def _distinct(owners: Sequence[int], start: int) -> Iterator[int]:
    """Yields every owner once, in ring order from `start` upward."""
    seen: set[int] = set()
    for position in chain(range(start, len(owners)), range(start)):
        owner = owners[position]
        if owner not in seen:
            seen.add(owner)
            yield owner


class _RemainingCapacity:
    """Tracks the nodes' remaining capacity, so that all later ring points can be assigned.

    Each point needs `count` distinct nodes. Let m be the number of points left, and r the
    remaining capacity of a node. The points can all be assigned if and only if
    Σ min(r, m) ≥ m · count, summed over the nodes. The minimum appears because no point
    uses a node twice, and by the Gale-Ryser theorem there is no other constraint.

    A node with r ≥ m is called *scarce*. If the current point skips such a node, the sum
    permanently drops by one. So the number of scarce nodes that are skipped must not exceed
    the slack in the inequality.
    """

    __slots__ = ("_count", "_free", "_others_allowed", "_points_left")

    def __init__(self, remaining: list[int], points: int, count: int) -> None:
        self._free = remaining
        self._points_left = points + 1
        self._count = count
        self._others_allowed = 0
        if sum(min(free, points) for free in remaining) < points * count:
            raise ValueError(
                f"capacities {remaining} are too small for {count} × {points} replicas"
            )

    def next_point(self) -> None:
        """Advances to the next ring point, and computes how many of the nodes chosen for that
        point may be nodes that are not scarce (see the class docstring).
        """
        self._points_left -= 1
        left = self._points_left
        scarce = sum(free >= left for free in self._free)
        excess = sum(min(free, left) for free in self._free) - left * self._count
        self._others_allowed = self._count - max(0, scarce - excess)

    def allows(self, owner: int) -> bool:
        """Returns whether node number `owner` may be assigned to the current ring point.

        It may not if that would leave too little capacity for later points. Once the result for
        a node is False, it stays False until the next point.
        """
        free = self._free[owner]
        return free >= self._points_left or (free > 0 and self._others_allowed > 0)

    def take(self, owner: int) -> None:
        """Assigns node number `owner` to the current point, which uses one unit of its capacity."""
        if self._free[owner] < self._points_left:
            self._others_allowed -= 1
        self._free[owner] -= 1
