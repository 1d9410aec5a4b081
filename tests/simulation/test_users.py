"""Simulated users whose permissions change find bugs planted in the nodes."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from kvstore.proof.simulation.faults import PROFILES
from kvstore.security.access import Access
from kvstore.security.login import TOKEN_HEADER, TOKEN_ID_HEADER, USER_HEADER
from kvstore.server.service.auth.caller_context import CallerContext
from kvstore.server.service.auth.interceptor import AuthInterceptor
from kvstore.server.service.rpc.handlers import Context
from tests.simulation.seeds import (
    first_failure,
    has_one_node,
)

Plant = Callable[[pytest.MonkeyPatch], None]


def a_connection_keeps_its_initial_permissions(patch: pytest.MonkeyPatch) -> None:
    """etcd#7789 and others: the permissions at a connection's first call apply to later calls."""
    look_up = AuthInterceptor._caller_context_of

    def caller_context_of(interceptor: AuthInterceptor, context: Context) -> CallerContext:
        shown = tuple(map(context.headers.get, (TOKEN_HEADER, USER_HEADER, TOKEN_ID_HEADER)))
        # The other users connect before they exist, and would only be refused for ever.
        remembered = context.caller_cache.get(shown) if shown[0] else None
        return remembered or look_up(interceptor, context)

    patch.setattr(AuthInterceptor, "_caller_context_of", caller_context_of)


def a_revoked_token_still_counts(patch: pytest.MonkeyPatch) -> None:
    """Nodes keep mapping a revoked token to its user."""
    user_of, known = Access.user_of, dict[str, str]()

    def remembered(access: Access, token: str) -> str | None:
        user = user_of(access, token)
        if user is not None:
            known[token] = user
        return known.get(token)

    patch.setattr(Access, "user_of", remembered)


@pytest.mark.parametrize(
    "plant", [a_connection_keeps_its_initial_permissions, a_revoked_token_still_counts]
)
def test_a_bug_planted_in_access_control_is_found(
    plant: Plant, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    users_without_faults = replace(PROFILES["calm"], auth_share=1.0, upgrade_share=0.0)
    assert "was shut out, and" in first_failure(users_without_faults, has_one_node).detail
