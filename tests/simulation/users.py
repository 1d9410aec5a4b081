"""Manages the users of a stage that demands logins."""

from collections.abc import Awaitable, Callable
from random import Random

from kvstore.client.admin.access import UserManager
from kvstore.proof.simulation.clients.permission_tester import PermissionTester
from kvstore.security.access import Role
from tests.simulation.stage import Stage


def as_admin[T](stage: Stage, job: Callable[[UserManager], Awaitable[T]]) -> T:
    """Runs `job` in a new process of an admin, and returns its result."""
    tester = PermissionTester(stage.cluster)

    async def run() -> T:
        client = tester.open_client(stage.cluster, Random(1), all_endpoints=True)
        return await job(UserManager(client))

    return stage.result(tester.new_process().create_task(run()))


def make_users(stage: Stage, *roles: Role) -> list[str]:
    """Creates a user for each role, and returns their tokens."""

    async def make(users: UserManager) -> list[str]:
        for role in roles:
            await users.set_role(role)
            await users.add(role.name)
            await users.grant(role.name, role.name)
        return [await users.new_token(role.name) for role in roles]

    return as_admin(stage, make)
