from __future__ import annotations

import pytest

from kvstore.service.auth.caller_context import CALLER_CONTEXT


@pytest.fixture(autouse=True)
def no_caller() -> None:
    """Forgets the last caller of an earlier simulation, whose event loops have no contexts."""
    CALLER_CONTEXT.set(None)
