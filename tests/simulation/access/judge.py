"""Judges calls by the rights that their tokens had, and by the exceptions in security.md."""

import math
from collections import Counter
from dataclasses import dataclass, field
from enum import Enum

from kvstore.proof.judge.finding import Violation

PROPAGATION_S = 1.0
"""A change of users takes effect within this time."""
RECONNECTING_S = 3.0
"""How long a node may need to catch up after it has been out of touch."""


class Right(Enum):
    LOGIN = "log in"
    READ = "read"
    WRITE = "write"
    ADMIN = "manage the cluster"


@dataclass
class Period:
    """A time in which a token certainly had exactly these rights."""

    rights: frozenset[Right]
    since_s: float
    """When the change that began the period was acknowledged."""
    epoch: int
    """The version of the users after that change."""
    until_s: float = math.inf
    """When the next change was requested."""


@dataclass(frozen=True)
class Call:
    name: str
    token: str
    needs: Right
    began_s: float
    known: dict[str, int]
    """The newest version of the users that each node had ever applied when the call began."""


@dataclass
class Judge:
    periods: dict[str, list[Period]] = field(default_factory=dict)
    """By token."""
    known: dict[str, int] = field(default_factory=dict)
    """By node, the newest version of the users that it has applied since it got its disk."""
    out_of_touch_s: dict[str, float] = field(default_factory=dict)
    """By node, the last time at which it could not follow the meta group."""
    verdicts: Counter[str] = field(default_factory=Counter)

    def begin(self, name: str, token: str, needs: Right, now_s: float) -> Call:
        return Call(name, token, needs, now_s, dict(self.known))

    def served(self, call: Call, node: str | None, now_s: float) -> None:
        """Judges a call that `node` has executed. None stands for the meta group's leader."""
        period = self._period_of(call, now_s)
        if period is None or call.needs in period.rights:
            self.verdicts["served"] += period is not None
            return
        ago_s = call.began_s - period.since_s
        did = f"{call.name} succeeded {ago_s:.2f} s after its token lost the right"
        if node is None:
            raise Violation("a revoked admin changes nothing", did)
        if call.known.get(node, 0) >= period.epoch:
            raise Violation("a node forgets no revocation", f"{did}, as {node} had known")
        if ago_s >= PROPAGATION_S and self._is_in_touch(node, call):
            raise Violation("a revocation reaches every node", f"{did}, at {node}")
        self.verdicts["excused"] += 1

    def refused(self, call: Call, reason: str, now_s: float, *, is_login: bool) -> None:
        """Judges a definite refusal. A new token is valid at once, a new role after a second."""
        period = self._period_of(call, now_s)
        if period is None:
            return
        if (Right.LOGIN if is_login else call.needs) not in period.rights:
            self.verdicts["refused"] += 1
        elif is_login or call.began_s - period.since_s >= PROPAGATION_S:
            raise Violation("a right is honored", f"{call.name} was refused: {reason}")

    def put_off(self, call: Call, reason: str, now_s: float) -> None:
        """Judges the answer that a node does not know the newest users."""
        period = self._period_of(call, now_s)
        if (
            period is not None
            and call.began_s - period.since_s >= PROPAGATION_S
            and all(self._is_in_touch(node, call) for node in self.out_of_touch_s)
        ):
            raise Violation("a node in touch knows the users", f"{call.name} got: {reason}")

    def _period_of(self, call: Call, now_s: float) -> Period | None:
        """Returns the period that covers the whole call, if any."""
        periods = self.periods[call.token]
        return next((p for p in periods if p.since_s <= call.began_s and now_s < p.until_s), None)

    def _is_in_touch(self, node: str, call: Call) -> bool:
        return self.out_of_touch_s.get(node, -math.inf) < call.began_s - RECONNECTING_S
