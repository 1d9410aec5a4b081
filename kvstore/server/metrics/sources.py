"""The parts of a node from which a scrape reads its metrics."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from kvstore.cluster.ids import GroupId, Term
from kvstore.security.expiry import CertificateExpiry
from kvstore.server.commitlog.commit_log import CommitLog
from kvstore.server.replica.log.times import TimedApply, TimedLog
from kvstore.server.replica.replica import Replica
from kvstore.server.service.node_context import NodeContext
from kvstore.server.storage.engine.engine import Engine


class ElectionCounter:
    """Counts the elections in a node's groups. Each election starts a term, so comparing terms at
    each scrape is enough.
    """

    def __init__(self) -> None:
        self._count = 0
        self._terms: dict[GroupId, Term] = {}

    def count(self, replicas: Mapping[GroupId, Replica]) -> int:
        """Returns the number of elections since the first call."""
        for group, replica in replicas.items():
            term = replica.core.term
            self._count += term - self._terms.get(group, term)
            self._terms[group] = term
        return self._count


@dataclass(frozen=True, slots=True)
class MetricSources:
    """The parts of a running node that metrics are read from."""

    this_node: NodeContext
    log: CommitLog
    log_times: TimedLog
    engine: Engine
    applies: TimedApply
    reserve_bytes: int
    """The node refuses writes when its disk has less free space than this."""
    connections: Callable[[], int]
    certificate_expiries: Callable[[], Mapping[str, CertificateExpiry]] = dict
    elections: ElectionCounter = field(default_factory=ElectionCounter)
