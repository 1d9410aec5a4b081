"""The linearization points of calls, and the constraints on their order.

Each point must lie within a time range, and some points must precede others. These constraints
can be satisfied if and only if two conditions hold. First, the "must precede" relation has no
cycle. Second, no point must precede, directly or indirectly, a point whose time range ends
before its own range begins.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter
from math import inf
from typing import Final

from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Operation

GUARANTEE: Final = "mixed"
_SHOWN_EACH_END: Final = 4


@dataclass(slots=True, eq=False)
class LinearizationPoint:
    """A linearization point: the instant at which a call or change took effect."""

    operation: Operation | None = None
    """The call that took effect, if it is known."""
    label: str = ""
    """The name used in explanations for a point that has no call."""
    start_ns: float = -inf
    end_ns: float = inf
    earliest_ns: float = -inf
    """The earliest possible time: `start_ns`, raised by the points that must precede this one."""
    latest_ns: float = inf
    """The latest possible time: `end_ns`, lowered by the points that must follow this one."""
    predecessors: list[LinearizationPoint] = field(default_factory=list)
    """The linearization points that must precede this one."""

    def must_follow(self, other: LinearizationPoint) -> None:
        """Requires `other` to precede this linearization point."""
        if other is not self:
            self.predecessors.append(other)


class Contradiction(Exception):
    """A violated guarantee in the history of the mixed workload, described by `finding`.

    Checking stops at the first one, since further findings would repeat its cause.
    """

    def __init__(
        self, detail: str, *operations: Operation | None, reasons: Iterable[str] = ()
    ) -> None:
        super().__init__(detail)
        shown = {id(each): each for each in operations if each is not None}
        self.finding = Finding(GUARANTEE, detail, tuple(shown.values()), reasons=tuple(reasons))


class OrderConstraints:
    """All linearization points of a history, with their ordering constraints."""

    def __init__(self) -> None:
        self._moments: list[LinearizationPoint] = []

    def add(self, operation: Operation | None = None, label: str = "") -> LinearizationPoint:
        """Adds and returns a linearization point, within the duration of `operation` if given."""
        moment = LinearizationPoint(operation, label)
        if operation is not None:
            moment.start_ns = moment.earliest_ns = operation.invoked_ns
            if operation.returned_ns is not None:
                moment.end_ns = moment.latest_ns = operation.returned_ns
        self._moments.append(moment)
        return moment

    def propagate_bounds(self) -> None:
        """Computes the earliest and latest possible time of each linearization point.

        Raises Contradiction if the constraints form a cycle or conflict with real time.
        """
        sorter = TopologicalSorter({each: each.predecessors for each in self._moments})
        try:
            ordered = list(sorter.static_order())
        except CycleError as cycle:
            detail = "each of these must take effect before the next, in a cycle"
            raise _chain_contradiction(detail, cycle.args[1]) from None
        for moment in ordered:
            moment.earliest_ns = max(
                [moment.start_ns, *(x.earliest_ns for x in moment.predecessors)]
            )
            moment.latest_ns = moment.end_ns
            if moment.earliest_ns > moment.end_ns:
                detail = "these must take effect in this order, but the last one ended too early"
                raise _chain_contradiction(detail, _chain_to(moment))
        for moment in reversed(ordered):
            for each in moment.predecessors:
                each.latest_ns = min(each.latest_ns, moment.latest_ns)


def _chain_to(last: LinearizationPoint) -> list[LinearizationPoint]:
    """Returns the chain of linearization points that determines the earliest time of `last`."""
    chain = [last]
    while chain[-1].start_ns != last.earliest_ns:
        chain.append(max(chain[-1].predecessors, key=lambda each: each.earliest_ns))
    return chain[::-1]


def _chain_contradiction(detail: str, chain: list[LinearizationPoint]) -> Contradiction:
    """Returns a Contradiction that shows the calls at both ends of an impossible `chain`."""
    named = [each for each in chain if each.operation is not None or each.label]
    del named[_SHOWN_EACH_END:-_SHOWN_EACH_END]
    order = " → ".join(each.label or "call" for each in named)
    return Contradiction(detail, *(each.operation for each in named), reasons=[f"order: {order}"])
