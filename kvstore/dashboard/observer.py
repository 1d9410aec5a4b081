"""Asks a cluster again and again what it does, and remembers the last minutes."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.client import AsyncClient
from kvstore.client.admin.hot_keys import HotBy, HotKey
from kvstore.client.admin.status import ClusterStatus
from kvstore.dashboard.moments import Answers, Moment, moment_between
from kvstore.errors import KVStoreError, PermissionDenied, Unauthenticated

MOMENTS_KEPT: Final = 450
"""With a look every two seconds, a quarter of an hour."""
_TIMEOUT_S: Final = 1.5
"""A node that is paused holds up each look for so long."""


@dataclass(frozen=True, slots=True)
class View:
    """What is known of the cluster after a look."""

    at_s: float
    """When it was looked at, by the clock of this machine."""
    status: ClusterStatus | None
    """None: no node has answered yet. With a `problem`, the last answer."""
    problem: str | None
    """Why no node answered now; None: at least one did."""
    hot_keys: Sequence[HotKey]
    hot_keys_problem: str | None
    """Why hot keys are not known, such as a missing permission."""
    known_at_s: float | None = None
    """When nodes last answered."""
    is_refused: bool = False
    """The `problem` is that this user may not look."""


class Observer:
    """See the module. One task looks; all may read."""

    def __init__(
        self, client: AsyncClient, *, hot_by: HotBy = "reads", hot_limit: int = 10
    ) -> None:
        self.hot_by: HotBy = hot_by
        self.hot_limit = hot_limit
        self.moments: Final[deque[Moment]] = deque(maxlen=MOMENTS_KEPT)
        """From the oldest to the newest. There is none for a time without answers."""
        self.view: View | None = None
        """What the last look found; None before the first."""
        self._client = client
        self._answers: Answers | None = None

    async def look(self) -> View:
        """Asks all nodes. Never fails for want of an answer: the view says what is missing."""
        status = self.view.status if self.view else None
        heard, (hot_keys, hot_keys_problem) = await asyncio.gather(
            self._figures(), self._hot_keys()
        )
        if isinstance(heard, KVStoreError):
            problem: str | None = str(heard)
        else:
            found, metrics = heard
            self._note(metrics)
            problem = None
            if all(not node.is_reachable for node in found.nodes):
                problem = found.nodes[0].problem
            if problem is None or status is None:
                status = found
        if problem is not None:
            self._answers = None  # nobody knows what happens until the next answers
            hot_keys, hot_keys_problem = (), None
        now_s = time.time()
        known_at_s = self.view.known_at_s if self.view else None
        if problem is None:
            known_at_s = now_s
        is_refused = isinstance(heard, PermissionDenied | Unauthenticated)
        self.view = View(now_s, status, problem, hot_keys, hot_keys_problem, known_at_s, is_refused)
        return self.view

    async def _figures(self) -> tuple[ClusterStatus, Answers] | KVStoreError:
        """What the nodes say, or why none does."""
        try:
            status, metrics = await asyncio.gather(
                self._client.status(timeout_s=_TIMEOUT_S),
                self._client.node_metrics(timeout_s=_TIMEOUT_S),
            )
        except KVStoreError as error:
            return error
        heard = {each.node_id: each for each in metrics if each.problem is None}
        return status, Answers(time.monotonic(), heard)

    def _note(self, answers: Answers) -> None:
        if self._answers is not None:
            moment = moment_between(self._answers, answers, time.time())
            if moment.nodes:
                self.moments.append(moment)
        self._answers = answers

    async def _hot_keys(self) -> tuple[Sequence[HotKey], str | None]:
        ask = self._client.hot_keys
        try:
            return await ask(self.hot_by, limit=self.hot_limit, timeout_s=_TIMEOUT_S), None
        except KVStoreError as error:
            return (), str(error)
