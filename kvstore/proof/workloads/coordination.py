"""Elections and registrations: leaders' writes never interleave, and both return after a fault.

In each step, two clients register themselves and campaign for one lock. A leader reads a key once,
and then overwrites it with its fence, sometimes after its term. The history records each write as a
compare-and-set (`cas`) on the leader's previous value, so the judge finds any write in between.

Meanwhile the step probes the lock's partition through both clients. Once the probes have succeeded
for two TTLs, a working leader and both registrations must have been seen. An election whose
probes never succeed for that long checks nothing, and says so in the journal.
"""

import asyncio
from contextlib import aclosing, suppress
from random import Random
from typing import Final

from kvstore.client.lock.campaign import Term
from kvstore.errors import KVStoreError, PermissionDenied, Unauthenticated
from kvstore.operations import Get, Put
from kvstore.proof.judge.finding import Violation
from kvstore.proof.judge.judgement import Guarantee
from kvstore.proof.judge.operation import OpKind
from kvstore.proof.workloads.session import WorkloadSession
from kvstore.proof.workloads.workload import Workload

_PROMISE: Final = Guarantee.COORDINATION.value
_TTL_S: Final = 1.0
_PAUSE_S: Final = 0.1
_PROBE_S_MAX: Final = 0.4
"""A round of probes that takes longer, including its pause, counts as a fault."""
_STEP_S_MIN: Final = 3.0
_LOSS_SHARE: Final = 0.03
"""Share of rounds that delete a registration or pause the process."""
_LEADER: Final = "a leader"


class CoordinationWorkload(Workload):
    """Runs elections and registrations that last through faults."""

    name = "coordination"
    operations_max = 1
    object_name = b"{%d.%d}"

    def __init__(self, prefix: bytes, step_s_max: float = 30.0, first_client: int = 2) -> None:
        """A step waits up to `step_s_max` for a fault to end.

        The client with the number `first_client` runs elections, and so does every fourth after it.
        """
        super().__init__(prefix)
        self._step_s_max = step_s_max
        self._first_client = first_client
        self._latest = self.all_objects()[0]

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Runs an election. That takes seconds, so three of four clients only read its key."""
        if (session.number - self._first_client) % 4:
            await self.read_back(session, self._latest)
            return
        self._latest = self.draw_object(random)
        election = _Election(self._latest, random)
        async with (
            session.on_new_client() as other,
            session.client.register(election.key_of(0), b"up", ttl=_TTL_S),
            other.client.register(election.key_of(1), b"up", ttl=_TTL_S),
        ):
            await election.run((session, other), self._step_s_max)

    async def read_back(self, session: WorkloadSession, key: bytes) -> None:
        """Reads the key that the leaders write."""
        await session.get(key + b"/guarded")


class _Election:
    """The candidates for one lock, and the probes that watch them."""

    def __init__(self, name: bytes, random: Random) -> None:
        self._name = name
        self._random = random
        self._now_s = asyncio.get_running_loop().time
        self._seen_s: dict[str, float] = {_LEADER: 0.0}
        """When a leader, and each registration, was last seen."""

    def key_of(self, member: int) -> bytes:
        """Returns the key that a member registers."""
        return b"%s/member/%d" % (self._name, member)

    async def run(self, members: tuple[WorkloadSession, ...], step_s_max: float) -> None:
        """Runs the election until all is seen to be well, or for `step_s_max`."""
        journal, probes = members[0].journal, 0
        began_s = healthy_since_s = self._now_s()
        began_ns = journal.now_ns()
        candidates = [asyncio.create_task(self._campaign(each)) for each in members]
        try:
            while (round_s := self._now_s()) < began_s + step_s_max:
                answers = await asyncio.gather(*map(self._probe, members, range(len(members))))
                probes += len(answers)
                await self._disturb(members[0])
                await asyncio.sleep(_PAUSE_S)
                for each in candidates:
                    if each.done():
                        each.result()
                if not all(answers) or self._now_s() > round_s + _PROBE_S_MAX:
                    healthy_since_s = self._now_s()
                self._check(healthy_since_s)
                if min(self._seen_s.values()) > max(began_s + _STEP_S_MIN, healthy_since_s):
                    journal.count_check(Guarantee.COORDINATION, probes)
                    return
            journal.miss_check(Guarantee.COORDINATION, began_ns)
        finally:
            for each in candidates:
                each.cancel()
            await asyncio.gather(*candidates, return_exceptions=True)

    def _check(self, healthy_since_s: float) -> None:
        for what, seen_s in self._seen_s.items():
            if self._now_s() > max(seen_s, healthy_since_s) + 2 * _TTL_S:
                detail = f"{self._name.decode()} lacked {what} for two TTLs without a fault"
                raise Violation(_PROMISE, detail)

    async def _probe(self, member: WorkloadSession, number: int) -> bool:
        """Looks for the member's registration. Returns whether the partition accepts writes."""
        steps = Get(self.key_of(number)), Put(self._name + b"/probe", b"", _TTL_S)
        what = f"registration {number}"
        self._seen_s.setdefault(what, 0.0)
        try:
            done = await member.client.transaction(then=steps, timeout_s=_PROBE_S_MAX)
        except KVStoreError:
            return False
        if done.results[0] is not None:
            self._seen_s[what] = self._now_s()
        return True

    async def _disturb(self, member: WorkloadSession) -> None:
        """Sometimes lets the keys expire during a pause, or else deletes a registration."""
        if self._random.random() < _LOSS_SHARE and not await member.pause_process(1.2 * _TTL_S):
            saboteur = member.client._for_own_calls()  # the client would warn of this delete
            with suppress(KVStoreError):
                await saboteur.delete(self.key_of(0), timeout_s=_PROBE_S_MAX)

    async def _campaign(self, member: WorkloadSession) -> None:
        campaign = member.client.campaign(self._name, member.new_value(), ttl=_TTL_S)
        try:
            # A simulated event loop does not finalize the generator that a loop has dropped.
            async with campaign, aclosing(aiter(campaign)) as terms:
                async for term in terms:
                    with suppress(KVStoreError):
                        await self._lead(member, term)
        except Unauthenticated, PermissionDenied:
            raise
        except KVStoreError as problem:
            raise Violation(_PROMISE, f"a campaign raised {problem!r}") from problem

    async def _lead(self, member: WorkloadSession, term: Term) -> None:
        """Writes until it resigns or a write fails. Like a stalled leader, it ignores a loss."""
        key = self._name + b"/guarded"
        previous = await member.get(key)
        for left in range(self._random.choice((2, 5, 30)), 0, -1):
            if not term.lost.is_set():
                self._seen_s[_LEADER] = self._now_s()
            if left == 2 and self._random.random() < 0.5:
                term.lost.set()  # the last writes race with the next leader
                await asyncio.sleep(_TTL_S / 2)
            value = member.new_value()
            with member.recording(OpKind.CAS, key, value, expected=previous) as result:
                result.receipt = await member.put(key, value, fence=term.fence)
            previous = value
            await asyncio.sleep(_PAUSE_S)
