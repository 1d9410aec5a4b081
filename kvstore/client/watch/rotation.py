"""Lets a feed poll one node at a time while the nodes have very many watchers. Does no I/O.

Any replica can serve events, so in a cluster of three one poll can cover all partitions. That
divides the calls and pings by three, and a node's failure concerns only a third of the watchers.
The feed visits the leaders in turn, because a leader keeps a history only while it is polled. The
turns also bring watchers back to a node that has restarted.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from kvstore.client.dispatch.routing import Routing
from kvstore.client.watch.pace import Pace
from kvstore.cluster.ids import ReplicaId

LEADERS_MAX: Final = 3
"""With more leaders, each would have to wait too long for its turn."""
_TURN_SHARE: Final = 1 / 2
"""A turn ends with the first response after this part of the suggested wait."""

Polls = dict[ReplicaId, list[int]]
"""The partitions to poll, by node."""


class Rotation:
    """Chooses the node whose turn it is."""

    def __init__(
        self, routing: Routing, pace: Pace, is_in_doubt: Callable[[int], bool], random: Random
    ) -> None:
        """`is_in_doubt` returns whether the last poll of a partition failed."""
        self._routing = routing
        self._pace = pace
        self._is_in_doubt = is_in_doubt
        self._random = random
        self._node: ReplicaId | None = None
        self._until_s = 0.0
        self._is_turn_over = False

    @property
    def may_combine(self) -> bool:
        """Whether `combined` may change the polls."""
        return self._node is not None or self._pace.is_slow

    def answered(self, now_s: float) -> None:
        """Records a response. Only then may a turn end, so that no waiting poll is dropped."""
        self._is_turn_over = now_s >= self._until_s

    def combined(self, polls: Polls, now_s: float) -> Polls:
        """Returns one poll in the place of the leaders' `polls`, or else `polls`."""
        if not self.may_combine:
            return polls
        leaders, routes = sorted(polls), self._routing.routes
        partitions = [each for some in polls.values() for each in some]
        if not 1 < len(leaders) <= LEADERS_MAX or any(
            self._is_in_doubt(each) or not polls.keys() <= set(routes[each].replicas)
            for each in partitions
        ):
            self._node = None
        elif self._is_turn_over or self._node not in polls:
            self._node = self._next(leaders) if self._pace.is_slow else None
            self._until_s = now_s + self._pace.suggested_s * _TURN_SHARE
            self._is_turn_over = False
        return polls if self._node is None else {self._node: partitions}

    def _next(self, leaders: list[ReplicaId]) -> ReplicaId:
        if self._node is None:
            return self._random.choice(leaders)
        return next((each for each in leaders if each > self._node), leaders[0])
