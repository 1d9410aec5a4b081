"""Where the figures of a node are read from when somebody asks for them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from kvstore.cluster.ids import GroupId, Term
from kvstore.commitlog.commit_log import CommitLog
from kvstore.replica.log.times import TimedApply, TimedLog
from kvstore.replica.replica import Replica
from kvstore.service.node_view import NodeView
from kvstore.storage.engine.engine import Engine


class Elections:
    """Counts the elections in the groups of a node. Each begins a new term, so it is enough to
    compare terms whenever somebody asks."""

    def __init__(self) -> None:
        self._count = 0
        self._terms: dict[GroupId, Term] = {}

    def count(self, replicas: Mapping[GroupId, Replica]) -> int:
        """How many there were since this was first asked."""
        for group, replica in replicas.items():
            term = replica.core.term
            self._count += term - self._terms.get(group, term)
            self._terms[group] = term
        return self._count


@dataclass(frozen=True, slots=True)
class Sources:
    """The parts of one running node."""

    view: NodeView
    log: CommitLog
    log_times: TimedLog
    engine: Engine
    applies: TimedApply
    reserve_bytes: int
    """With less room on its disk the node refuses writes."""
    connections: Callable[[], int]
    certificate_expiries: Callable[[], Mapping[str, float]] = dict
    elections: Elections = field(default_factory=Elections)
