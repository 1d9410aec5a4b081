"""The users of a secure cluster: the load's clients, and probe users whose permissions change.

Each client reads its token from a file, which is rotated in the documented way. Rotation must not
disturb any client. Node certificates are renewed too. Meanwhile, probe users lose and regain
their permissions, and check each time that all nodes enforce the change.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

from kvstore.client import AsyncClient
from kvstore.client.admin.access import Users
from kvstore.proof.chaos.recorder import Recorder
from kvstore.proof.chaos.target import Target
from kvstore.proof.judge.finding import Violation
from kvstore.proof.workloads.visitors import Visitor, change, insist, introduce, visit
from kvstore.security.access import Role, hash_of

_ROLE: Final = "load"
_VISITORS: Final = 4
_VISIT_EVERY_S: Final = 0.1
_CHANGE_EVERY_S: Final = (0.5, 3.0)
_TOKEN_EVERY_S: Final = (0.2, 2.0)
_CERTIFICATE_EVERY_S: Final = (5.0, 15.0)
_OLD_TOKEN_S: Final = 1.0
"""How long an old token stays valid. Clients reread their token files more often than this."""
_LATE_S: Final = 3.0
"""The time allowed for a permission change to take effect.

It is generous, because real machines may be busy; the simulation checks the documented limit.
"""
_TIMEOUT_S: Final = 3.0


class RunUsers:
    """Creates the users of a run, and keeps changing tokens, certificates and permissions."""

    def __init__(
        self, target: Target, recorder: Recorder, folder: Path, *, clients: int, seed: int
    ) -> None:
        """`folder` will be created to hold the token files."""
        self._target = target
        self._recorder = recorder
        self._folder = folder
        self._names = [f"client-{number}" for number in range(clients + 1)]
        self._random = Random(f"chaos {seed} users")
        self._visitors = [Visitor(f"visitor-{number}") for number in range(1, _VISITORS + 1)]
        self.connected_since_s: Callable[[], float] = lambda: 0.0
        """Returns the loop time since which no fault has disturbed the network."""

    def token_of(self, number: int) -> Path:
        """Returns the token file of a load client. Number 0 is for clients outside the load."""
        return self._folder / self._names[number]

    @property
    def checks(self) -> int:
        """How often a probe user was correctly allowed or denied access."""
        return sum(sum(visitor.checked.values()) for visitor in self._visitors)

    async def open(self) -> None:
        """Creates the load's users with their role and token files, and the probe users."""
        self._folder.mkdir(mode=0o700)
        async with self._target.client(timeout_s=_TIMEOUT_S) as client:
            users = Users(client)
            await insist(partial(users.set_role, Role(_ROLE, (b"",), (b"",))))
            for name in self._names:
                await insist(partial(users.add, name))
                await insist(partial(users.grant, name, _ROLE))
                self._write(name, await users.new_token(name))
            for visitor in self._visitors:
                await insist(partial(introduce, users, visitor))

    async def run(self) -> None:
        """Keeps changing permissions, tokens and certificates while probe users test their access.

        Runs until it is cancelled.
        """
        async with (
            self._target.client(timeout_s=_TIMEOUT_S) as client,
            asyncio.TaskGroup() as group,
        ):
            users = Users(client)
            group.create_task(self._again(_CHANGE_EVERY_S, lambda: self._change(users)))
            group.create_task(self._again(_TOKEN_EVERY_S, lambda: self._renew_token(users)))
            group.create_task(self._again(_CERTIFICATE_EVERY_S, self._renew_certificate))
            for visitor in self._visitors:
                group.create_task(self._visit(visitor))

    async def _again(
        self, every_s: tuple[float, float], work: Callable[[], Coroutine[Any, Any, None]]
    ) -> None:
        """Runs `work` again and again, after random pauses in the range `every_s`."""
        while True:
            await asyncio.sleep(self._random.uniform(*every_s))
            await work()

    async def _change(self, users: Users) -> None:
        await change(users, self._random.choice(self._visitors), self._random)

    async def _renew_token(self, users: Users) -> None:
        name = self._random.choice(self._names)
        await insist(partial(self._replace_token, users, name))

    async def _replace_token(self, users: Users, name: str) -> None:
        """Rotates a token in the documented way. Safe to repeat after any interruption."""
        file = self._folder / name
        shown = hash_of(file.read_text(encoding="ascii").strip())
        found, _roles = await users.list()
        ids = next(user.token_ids for user in found if user.name == name)
        old = "" if shown is None else shown.id
        for token_id in ids:
            if token_id != old:
                await users.revoke_token(name, token_id)
        self._write(name, await users.new_token(name))
        await asyncio.sleep(_OLD_TOKEN_S)
        await users.revoke_token(name, old)

    def _write(self, name: str, token: str) -> None:
        scratch = self._folder / f".{name}"
        scratch.write_text(f"{token}\n", encoding="ascii")
        os.replace(scratch, self._folder / name)

    async def _renew_certificate(self) -> None:
        await self._target.renew_certificate(self._random.choice(self._target.nodes))

    async def _visit(self, visitor: Visitor) -> None:
        """Keeps checking that the cluster enforces a probe user's current permissions."""
        while True:
            token = visitor.token
            async with self._client(token) as client:
                while visitor.token == token:
                    await asyncio.sleep(_VISIT_EVERY_S)
                    try:
                        await visit(client, visitor, self._random, self._reaches, _LATE_S)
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

    def _reaches(self, _node: str, since_s: float) -> bool:
        """Returns whether no fault has disturbed the network since the loop time `since_s`."""
        return self.connected_since_s() <= since_s
