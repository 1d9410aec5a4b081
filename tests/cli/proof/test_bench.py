"""The exit code of `kvstore bench`."""

import asyncio
import json
from itertools import count

import pytest

from kvstore import AsyncClient, Unavailable


@pytest.mark.parametrize(("successes", "code"), [(0, 1), (1, 0)])
def test_a_benchmark_fails_only_if_no_operation_succeeds(kvstore, monkeypatch, successes, code):
    """A failover during a run is a result, which the report counts."""
    calls = count()

    async def put(*_arguments, **_options):
        await asyncio.sleep(0)
        if next(calls) % 2 >= successes:
            raise Unavailable("no leader")

    monkeypatch.setattr(AsyncClient, "put", put)
    options = "--seconds 0.5 --warm-up 0 --callers 4 --processes 1 --output json"
    finished = kvstore("bench", "put", *options.split())
    assert "operations failed with Unavailable" in finished.err
    assert (finished.code, bool(json.loads(finished.out)["operations"])) == (code, bool(successes))
