"""The dependency graph of transactions, and the search for cycles in it.

A cycle proves that the transactions have no valid order. Real time also orders them: a
transaction that ended before another began must come first.

The graph needs no edges for real time, because any cycle can be shortened until it has at most
one real-time step. (If A ended before B began, and C ended before D began, then A ended before
D began or C ended before B began.) The rest of such a cycle is a path of dependencies that
leads back in time, from a transaction T to a transaction that ended before T began. A single
pass finds these paths, by computing the earliest end time reachable from each transaction.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from math import inf
from typing import Final, NamedTuple

WW: Final = 1
"""Both transactions write a key, and the source's version is the earlier one."""
WR: Final = 2
"""The target reads what the source wrote."""
RW: Final = 4
"""The source reads a version that the target replaces."""
TIMED: Final = 8
"""Added to WW or RW if only real time shows which version is earlier."""
TIME: Final = 16
"""The source ended before the target began."""
_FROM_JUNCTION: Final = 0
"""Marks an edge out of a junction (a helper node). The edge into the junction has the kind."""
_VISITS_MAX: Final = 1_000_000
"""The effort limit per component, after which the shortest cycle so far is used."""


class Edge(NamedTuple):
    """A dependency on `key` that leads to the later transaction `to`. `kind` is WW, WR or RW."""

    to: int
    kind: int
    key: bytes


Edges = Mapping[int, Sequence[Edge]]
IsEnd = Callable[[int], bool]


class CycleLink(NamedTuple):
    """One edge of a dependency cycle: the transaction `before` must precede `after`."""

    before: int
    after: int
    kind: int
    key: bytes


class DependencyGraph:
    """A graph of the dependencies between transactions.

    Each transaction is identified by a number, and has a start time and an end time.
    """

    def __init__(self, begun_ns: Sequence[int], ended_ns: Sequence[float]) -> None:
        """A transaction without a response has the end time `inf`."""
        self._begun_ns = list(begun_ns)
        self._ended_ns = list(ended_ns)
        self._edges: list[list[Edge]] = [[] for _ in begun_ns]

    def add(self, before: int, after: int, kind: int, key: bytes) -> None:
        """Records that `before` precedes `after`, unless they are the same transaction.

        `kind` is the kind of dependency on `key`, such as WW.
        """
        if before != after:
            self._edges[before].append(Edge(after, kind, key))

    def add_all_pairs(
        self, before: Iterable[tuple[int, int]], after: Collection[int], key: bytes
    ) -> None:
        """Records that every transaction in `before` precedes every transaction in `after`.

        Each item of `before` is a pair of a transaction and an edge kind.

        To avoid an edge per pair, the two sets are linked through a junction: an extra graph
        node that counts as beginning before all transactions and never ending. A transaction
        that is in both sets gets direct edges instead, so there should be few such
        transactions.
        """
        if len(after) < 2:
            for transaction, kind in before:
                for each in after:
                    self.add(transaction, each, kind, key)
            return
        junction = len(self._edges)
        self._edges.append([Edge(each, _FROM_JUNCTION, key) for each in after])
        self._begun_ns.append(-1)
        self._ended_ns.append(inf)
        both = frozenset(after)
        for transaction, kind in before:
            if transaction not in both:
                self._edges[transaction].append(Edge(junction, kind, key))
                continue
            for each in after:
                self.add(transaction, each, kind, key)

    def cycles(self) -> Iterator[list[CycleLink]]:
        """Yields short cycles, each of which proves that there is no valid order.

        There is a cycle for each strongly connected component. There is also one for each path
        that contradicts real time, by leading from a transaction to another that ended before
        the first began. Yields nothing if the edges allow a valid order.
        """
        edges = dict(enumerate(self._edges))
        earliest_ns = [inf] * len(edges)
        """The earliest end reachable from each node, except through cycles already reported."""
        for component in strongly_connected_components(edges):
            if len(component) > 1:
                yield from self._component_cycles(component)
                for node in component:
                    earliest_ns[node] = self._ended_ns[node]
                continue
            (node,) = component
            reached_ns = min([earliest_ns[edge.to] for edge in edges[node]], default=inf)
            begun_ns = self._begun_ns[node]
            if reached_ns < begun_ns:
                yield self._real_time_cycle(node, earliest_ns)
                reached_ns = inf
            earliest_ns[node] = min(reached_ns, self._ended_ns[node])

    def _real_time_cycle(self, start: int, earliest_ns: Sequence[float]) -> list[CycleLink]:
        """Returns the shortest cycle through a transaction that ended before `start` began."""
        begun_ns = self._begun_ns[start]

        def following(node: int) -> list[Edge]:
            return [edge for edge in self._edges[node] if earliest_ns[edge.to] < begun_ns]

        path, _visits = self._shortest_path(start, following, self._ended_before(start), inf)
        return _closed_by_time(path)

    def _component_cycles(self, component: Sequence[int]) -> Iterator[list[CycleLink]]:
        """Yields short cycles in a strongly connected `component`, preferring the simplest anomaly.

        Tries write-write edges alone first, then adds write-read, read-write and real-time edges.
        """
        for kinds in (WW, WW | WR, WW | WR | RW):
            inner = self._edges_within(component, kinds)
            subcomponents = [
                subcomponent
                for subcomponent in strongly_connected_components(inner)
                if len(subcomponent) > 1
            ]
            for subcomponent in subcomponents:
                yield self._shortest_of(self._edges_within(subcomponent, kinds), _is_same, 2)
            if subcomponents:
                return
        inner = self._edges_within(component, WW | WR | RW | TIMED)
        path = self._shortest_of(inner, self._ended_before, 1)
        yield _closed_by_time(path) if path else self._shortest_of(inner, _is_same, 2)

    def _edges_within(self, nodes: Collection[int], kinds: int) -> Edges:
        """Returns the edges between `nodes` whose kind flags are all in `kinds`."""
        inside = frozenset(nodes)
        return {
            node: [
                edge for edge in self._edges[node] if edge.to in inside and not edge.kind & ~kinds
            ]
            for node in nodes
        }

    def _ended_before(self, start: int) -> IsEnd:
        begun_ns, ended_ns = self._begun_ns[start], self._ended_ns
        return lambda node: ended_ns[node] < begun_ns

    def _shortest_of(
        self, edges: Edges, end_for: Callable[[int], IsEnd], length_min: int
    ) -> list[CycleLink]:
        """Searches from each transaction in `edges`, and returns the shortest path found, or [].

        `end_for(start)` returns a predicate for the nodes at which a path from `start` may end. The
        search stops early at a path of `length_min` links, or after _VISITS_MAX visits.
        """
        best: list[CycleLink] = []
        visits = 0
        for start in edges:
            if len(best) == length_min or visits > _VISITS_MAX:
                break
            if self._begun_ns[start] >= 0:
                shorter_than = len(best) or inf
                path, visited = self._shortest_path(
                    start, edges.__getitem__, end_for(start), shorter_than
                )
                best = path or best
                visits += visited
        return best

    def _shortest_path(
        self,
        start: int,
        following: Callable[[int], Iterable[Edge]],
        is_end: IsEnd,
        shorter_than: float,
    ) -> tuple[list[CycleLink], int]:
        """Returns the shortest path from `start` to a node for which `is_end` is true.

        Also returns the number of nodes visited. The path is empty if none has fewer than
        `shorter_than` links. Helper nodes that only bundle edges (junctions) add nothing to a
        path's length.
        """
        came_from: dict[int, tuple[int, Edge]] = {}
        waiting = deque([(start, 1)])
        while waiting:
            node, length = waiting.popleft()
            if length >= shorter_than:
                break
            for edge in following(node):
                if is_end(edge.to):
                    return _reconstruct_path(start, came_from, node, edge), len(came_from)
                if edge.to in came_from or edge.to == start:
                    continue
                came_from[edge.to] = (node, edge)
                if self._begun_ns[edge.to] < 0:
                    waiting.appendleft((edge.to, length))
                else:
                    waiting.append((edge.to, length + 1))
        return [], len(came_from)


def _is_same(start: int) -> IsEnd:
    return lambda node: node == start


def _reconstruct_path(
    start: int, came_from: Mapping[int, tuple[int, Edge]], node: int, edge: Edge
) -> list[CycleLink]:
    """Reconstructs the path from `start` through `node` to the target of `edge`."""
    links = []
    while True:
        after = edge.to
        if edge.kind == _FROM_JUNCTION:
            node, edge = came_from[node]
        links.append(CycleLink(node, after, edge.kind, edge.key))
        if node == start:
            return links[::-1]
        node, edge = came_from[node]


def _closed_by_time(path: list[CycleLink]) -> list[CycleLink]:
    """Closes `path` into a cycle with a real-time edge from its last transaction to its first."""
    return [*path, CycleLink(path[-1].after, path[0].before, TIME, b"")]


def strongly_connected_components(edges: Edges) -> Iterator[list[int]]:
    """Yields the strongly connected components in reverse topological order (Tarjan)."""
    found: dict[int, int] = {}
    """The order in which the nodes were discovered."""
    lowest: dict[int, int] = {}
    """The low-link of each node that is not yet in a component."""
    stack: list[int] = []
    """Tarjan's stack: the nodes that are not yet in a component, in order of discovery."""
    for root in edges:
        if root in found:
            continue
        path = [(root, iter(edges[root]))]
        found[root] = lowest[root] = len(found)
        stack.append(root)
        while path:
            node, following = path[-1]
            for to, _kind, _key in following:
                if to not in found:
                    found[to] = lowest[to] = len(found)
                    stack.append(to)
                    path.append((to, iter(edges[to])))
                    break
                if to in lowest and found[to] < lowest[node]:
                    lowest[node] = found[to]
            else:
                path.pop()
                if path and lowest[node] < lowest[path[-1][0]]:
                    lowest[path[-1][0]] = lowest[node]
                if lowest[node] == found[node]:
                    position = len(stack) - 1
                    while stack[position] != node:
                        position -= 1
                    component = stack[position:]
                    del stack[position:]
                    for each in component:
                        del lowest[each]
                    yield component
