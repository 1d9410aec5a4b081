"""Simulated users whose permissions change find bugs planted in the nodes."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from kvstore.proof.simulation.campaign import Task, run_task
from kvstore.security.access import Access
from kvstore.security.login import TOKEN_HEADER, USER_HEADER
from kvstore.service.auth.caller_context import CallerContext
from kvstore.service.auth.interceptor import AuthInterceptor
from kvstore.service.rpc.handlers import Context

Plant = Callable[[pytest.MonkeyPatch], None]


def a_connection_keeps_its_initial_permissions(patch: pytest.MonkeyPatch) -> None:
    """etcd#7789 and others: the permissions at a connection's first call apply to later calls."""
    look_up = AuthInterceptor._caller_context_of

    def caller_context_of(interceptor: AuthInterceptor, context: Context) -> CallerContext:
        shown = context.headers.get(TOKEN_HEADER), context.headers.get(USER_HEADER)
        return context.caller_cache.get(shown) or look_up(interceptor, context)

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
    ("plant", "seed", "told"),
    [
        (a_connection_keeps_its_initial_permissions, 14, "was shut out, and"),
        (a_revoked_token_still_counts, 14, "was shut out, and"),
    ],
)
def test_a_bug_planted_in_access_control_is_found(
    plant: Plant, seed: int, told: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`seed` finds the bug today. If the workload changes, one of the next seeds should."""
    plant(monkeypatch)
    failures = (run_task(Task(each, "users")).failure for each in range(seed, seed + 20))
    assert any(failure is not None and told in failure.detail for failure in failures)
