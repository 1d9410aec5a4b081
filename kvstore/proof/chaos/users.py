"""The users of a secure cluster: the load's clients, and probe users whose permissions change.

Each client reads its token from a file, which is rotated in the documented way. Rotation must not
disturb any client. Node certificates are renewed too. Meanwhile, probe users lose and regain
their permissions, and check each time that all nodes enforce the change.
"""

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

from kvstore import AsyncClient
from kvstore.client.admin.access import UserManager
from kvstore.durable import write_durably
from kvstore.proof.chaos.recorder import ChaosRecorder
from kvstore.proof.chaos.target import ChaosTarget
from kvstore.proof.judge.finding import Violation
from kvstore.proof.workloads.probe_users import (
    ProbeUser,
    check_access,
    create_user,
    retry_until_acknowledged,
    toggle_permission,
)
from kvstore.security.access import Role, hash_token

_ROLE: Final = "load"
_VISITORS: Final = 4
_VISIT_EVERY_S: Final = 0.1
_CHANGE_EVERY_S: Final = (0.5, 3.0)
_TOKEN_EVERY_S: Final = (0.2, 2.0)
_CERTIFICATE_EVERY_S: Final = (5.0, 15.0)
_OLD_TOKEN_S: Final = 1.0
"""How long an old token stays valid. Clients reread their token files more often than this."""
_PROPAGATION_S_MAX: Final = 3.0
"""The time allowed for a permission change to take effect.

It is generous, because real machines may be busy; the simulation checks the documented limit.
"""
_TIMEOUT_S: Final = 3.0


class ChaosUsers:
    """Creates the users of a run, and keeps changing tokens, certificates and permissions."""

    def __init__(
        self, target: ChaosTarget, recorder: ChaosRecorder, folder: Path, *, clients: int, seed: int
    ) -> None:
        """`folder` will be created to hold the token files."""
        self._target = target
        self._recorder = recorder
        self._folder = folder
        self._names = [f"client-{number}" for number in range(clients + 1)]
        self._random = Random(f"chaos {seed} users")
        self._visitors = [ProbeUser(f"visitor-{number}") for number in range(1, _VISITORS + 1)]
        self.connected_since_s: Callable[[], float] = lambda: 0.0
        """Returns the loop time since which no fault has disturbed the network."""

    def token_of(self, number: int) -> Path:
        """Returns the token file of a load client. Number 0 is for clients outside the load."""
        return self._folder / self._names[number]

    @property
    def checks(self) -> int:
        """How often a probe user was correctly allowed or denied access."""
        return sum(sum(visitor.verified_counts.values()) for visitor in self._visitors)

    async def open(self) -> None:
        """Creates the load's users with their role and token files, and the probe users."""
        self._folder.mkdir(mode=0o700)
        async with self._target.client(timeout_s=_TIMEOUT_S) as client:
            users = UserManager(client)
            await retry_until_acknowledged(partial(users.set_role, Role(_ROLE, (b"",), (b"",))))
            for name in self._names:
                await retry_until_acknowledged(partial(users.add, name))
                await retry_until_acknowledged(partial(users.grant, name, _ROLE))
                self._write_token(name, await users.new_token(name))
            for visitor in self._visitors:
                await retry_until_acknowledged(partial(create_user, users, visitor))

    async def add_lasting_token(self, name: str) -> str:
        """Adds a user who may use all keys, and returns a token that is never replaced."""
        async with self._target.client(timeout_s=_TIMEOUT_S) as client:
            users = UserManager(client)
            await retry_until_acknowledged(partial(users.add, name))
            await retry_until_acknowledged(partial(users.grant, name, _ROLE))
            return await users.new_token(name)

    async def run(self) -> None:
        """Keeps changing permissions, tokens and certificates while probe users test their access.

        Runs until it is cancelled.
        """
        async with (
            self._target.client(timeout_s=_TIMEOUT_S) as client,
            asyncio.TaskGroup() as group,
        ):
            users = UserManager(client)
            group.create_task(
                self._repeat(_CHANGE_EVERY_S, lambda: self._change_permissions(users))
            )
            group.create_task(self._repeat(_TOKEN_EVERY_S, lambda: self._renew_token(users)))
            group.create_task(self._repeat(_CERTIFICATE_EVERY_S, self._renew_certificate))
            for visitor in self._visitors:
                group.create_task(self._probe_access(visitor))

    async def _repeat(
        self, every_s: tuple[float, float], work: Callable[[], Coroutine[Any, Any, None]]
    ) -> None:
        """Runs `work` again and again, after random pauses in the range `every_s`."""
        while True:
            await asyncio.sleep(self._random.uniform(*every_s))
            await work()

    async def _change_permissions(self, users: UserManager) -> None:
        await toggle_permission(users, self._random.choice(self._visitors), self._random)

    async def _renew_token(self, users: UserManager) -> None:
        name = self._random.choice(self._names)
        await retry_until_acknowledged(partial(self._replace_token, users, name))

    async def _replace_token(self, users: UserManager, name: str) -> None:
        """Rotates a token in the documented way. Safe to repeat after any interruption."""
        file = self._folder / name
        current = hash_token(file.read_text(encoding="ascii").strip())
        found, _roles = await users.fetch()
        ids = next(user.token_ids for user in found if user.name == name)
        old = "" if current is None else current.id
        for token_id in ids:
            if token_id != old:
                await users.revoke_token(name, token_id)
        self._write_token(name, await users.new_token(name))
        await asyncio.sleep(_OLD_TOKEN_S)
        await users.revoke_token(name, old)

    def _write_token(self, name: str, token: str) -> None:
        write_durably(self._folder / name, f"{token}\n".encode())

    async def _renew_certificate(self) -> None:
        await self._target.renew_certificate(self._random.choice(self._target.nodes))

    async def _probe_access(self, visitor: ProbeUser) -> None:
        """Keeps checking that the cluster enforces a probe user's current permissions."""
        while True:
            token = visitor.token
            async with self._client(token) as client:
                while visitor.token == token:
                    await asyncio.sleep(_VISIT_EVERY_S)
                    try:
                        await check_access(
                            client,
                            token,
                            visitor,
                            self._random,
                            self._is_connected_since,
                            _PROPAGATION_S_MAX,
                        )
                    except Violation as found:
                        self._recorder.event(
                            "violation", promise=found.invariant, detail=found.detail
                        )

    def _client(self, token: str) -> AsyncClient:
        target = self._target
        return AsyncClient(
            target.endpoints,
            timeout_s=_TIMEOUT_S,
            open_channel=target.open_channel,
            tls=target.tls,
            token=token,
        )

    def _is_connected_since(self, _node: str, since_s: float) -> bool:
        """Returns whether no fault has disturbed the network since the loop time `since_s`."""
        return self.connected_since_s() <= since_s
