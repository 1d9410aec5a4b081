"""Session tokens: a client that merges a token must see everything that its issuer had seen.

A forged token claims an index that nobody can have seen, and must be refused.
"""

from random import Random
from typing import Final

from kvstore import Consistency
from kvstore.codec.tokens import encode_session_token
from kvstore.errors import InvalidArgument
from kvstore.proof.judge.finding import Violation
from kvstore.proof.judge.operation import OpKind
from kvstore.proof.workloads.session import WorkloadSession
from kvstore.proof.workloads.workload import Workload

_UNREACHED_INDEX: Final = 1 << 40
"""An index that no partition has reached."""


class SessionTokenWorkload(Workload):
    """Passes session tokens between clients, and tries forged tokens."""

    name = "token"
    objects = 2

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Passes a session token to another client and back, with session reads on both.

        Sometimes it tries a forged token instead.
        """
        key = self.draw_object(random)
        if random.random() < 0.2:
            await _check_forged_token(session, random)
            return
        await _write(session, key)
        async with session.on_new_client() as other:
            await _pass_token(session, other)
            await other.get_record(key, Consistency.SESSION)
            if random.random() < 0.5:
                await _write(other, key)
            await _pass_token(other, session)
        await session.get_record(key, Consistency.SESSION)


async def _write(session: WorkloadSession, key: bytes) -> None:
    value = session.new_value()
    with session.recording(OpKind.PUT, key, value) as result:
        result.receipt = await session.put(key, value)


async def _pass_token(source: WorkloadSession, target: WorkloadSession) -> None:
    """Merges the session token of `source` into `target`. Raises Violation if it is refused."""
    try:
        await target.client.merge_token(source.client.token())
    except InvalidArgument as problem:
        raise Violation("tokens are taken", f"client {target.number}: {problem}") from problem


async def _check_forged_token(session: WorkloadSession, random: Random) -> None:
    """Merges a forged session token, and raises Violation if it is accepted."""
    cluster_map = await session.client.cluster_map()
    cluster_id = random.choice((cluster_map.cluster_id, "another"))
    partition = random.randrange(len(cluster_map.partitions))
    try:
        await session.client.merge_token(
            encode_session_token(cluster_id, {partition: _UNREACHED_INDEX})
        )
    except InvalidArgument:
        return
    raise Violation("tokens are taken", f"client {session.number} merged a forged token")
