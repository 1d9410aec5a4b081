"""Counts what each caller has asked of this node in the last minute, in bounded memory.

A call counts on the node that the caller has sent it to. So the batches in which a node forwards
plain calls count for nobody.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.user_agent import AGENT_MAX, USER_AGENT, parse_user_agent
from kvstore.security.login import USER_HEADER
from kvstore.server.service.auth.caller_context import current_user
from kvstore.server.service.rpc.handlers import Context

CALLERS_MAX: Final = 512
"""The callers that one period tells apart. Beyond that, the lighter half are added up as one."""
REPORTED_MAX: Final = 100
PERIOD_S: Final = 10.0
PERIODS: Final = 6

_CallerId = tuple[str, str, str]
"""A caller's `user-agent`, user, and address without the port."""
_OTHERS: Final[_CallerId] = ("(others)", "", "")


@dataclass(slots=True)
class CallerLoad:
    """The counts of one caller."""

    calls: int = 0
    """Includes the calls that have failed."""
    keys: int = 0
    """The keys that were read or written."""
    scanned: int = 0
    size: int = 0
    """The bytes of requests and results."""

    @property
    def work(self) -> int:
        """A rough measure of the cost. A scanned key and a kilobyte cost far less than a call."""
        return 64 * self.calls + 4 * self.keys + self.scanned + self.size // 256

    def add(self, other: CallerLoad) -> None:
        """Adds the counts of `other`."""
        self.calls += other.calls
        self.keys += other.keys
        self.scanned += other.scanned
        self.size += other.size


_Loads = dict[_CallerId, CallerLoad]


class CallerTracker:
    """The callers of one node. `now_s` is a monotonic clock."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._periods = deque[tuple[float, _Loads]](maxlen=PERIODS)
        """The recent periods, each with its start."""
        self._current: _Loads = {}
        self._until_s = float("-inf")

    def record_call(self, context: Context, size: int) -> CallerLoad:
        """Counts a request of `size` bytes, and returns its caller's counts for the results."""
        headers = context.headers
        if USER_HEADER in headers:
            return CallerLoad()
        if self._now_s() >= self._until_s:
            self._begin_period()
        agent = headers.get(USER_AGENT, "")[:AGENT_MAX]
        caller = agent, current_user(), context.peer().rpartition(":")[0]
        load = self._current.get(caller) or self._add(caller)
        load.calls += 1
        load.size += size
        return load

    def report(self, user: str | None) -> pb.CallersResponse:
        """Returns the busiest callers of `user`, or of all users."""
        since_s, total, work = self._now_s() - PERIODS * PERIOD_S, _Loads(), 0
        for began_s, loads in self._periods:
            for caller, load in loads.items() if began_s >= since_s else ():
                work += load.work
                if user in (None, caller[1]):
                    total.setdefault(caller, CallerLoad()).add(load)
        _keep_heaviest(total, REPORTED_MAX)
        return pb.CallersResponse(
            callers=[_message(*each) for each in total.items()], total_work=work
        )

    def _begin_period(self) -> None:
        now_s = self._now_s()
        self._current, self._until_s = {}, now_s + PERIOD_S
        self._periods.append((now_s, self._current))

    def _add(self, caller: _CallerId) -> CallerLoad:
        if len(self._current) >= CALLERS_MAX:
            _keep_heaviest(self._current, CALLERS_MAX // 2)
        return self._current.setdefault(caller, CallerLoad())


def _keep_heaviest(loads: _Loads, count: int) -> None:
    """Adds up all but the `count` heaviest callers as one."""
    heaviest = sorted((e for e in loads if e != _OTHERS), key=lambda e: loads[e].work, reverse=True)
    for each in heaviest[count:]:
        loads.setdefault(_OTHERS, CallerLoad()).add(loads.pop(each))


def _message(caller: _CallerId, load: CallerLoad) -> pb.Caller:
    agent, user, address = caller
    program, host = parse_user_agent(agent)
    return pb.Caller(
        program=program,
        host=host,
        user=user,
        address=address.strip("[]"),
        calls=load.calls,
        keys=load.keys,
        scanned_keys=load.scanned,
        size=load.size,
        work=load.work,
    )
