"""Access changes by admins are logged, and admin calls by other users are denied."""

from pathlib import Path

import pytest
from structlog.testing import capture_logs

from kvstore import PermissionDenied
from kvstore.client.admin.access import UserManager
from kvstore.security.access import Role
from tests.support.guarded import auth_cluster

pytestmark = pytest.mark.process


async def test_access_changes_are_logged_and_admin_calls_are_denied_to_other_users(
    tmp_path: Path,
) -> None:
    async with auth_cluster(tmp_path) as cluster:
        with capture_logs() as logs:
            await cluster.create_user("bob", Role("app", (b"app/",), (b"app/",)))
        changes = [each for each in logs if each["event"] == "access changed"]
        assert ("bob", "app") in [
            (each.get("grant.user"), each.get("grant.role")) for each in changes
        ]
        async with cluster.client("bob") as bob:
            for call in (bob.scrub, bob.spread_leaders, bob.hot_keys, UserManager(bob).fetch):
                with pytest.raises(PermissionDenied):
                    await call()
        async with cluster.client(certificate="n1") as node:
            _users, roles = await UserManager(node).fetch(omit_prefixes=True)
            assert roles == [Role("app")]
