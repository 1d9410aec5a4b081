"""A listing whose pattern matches few keys ends in time, with a cursor for the rest."""

import asyncio
import json

import pytest

from kvstore.gateways.http.listing import _page


class SlowScan:
    """Yields `keys`, and then searches on for ever."""

    def __init__(self, keys):
        self._keys, self.cursor = list(keys), "start"

    def __aiter__(self):
        return self

    async def __anext__(self):
        if not self._keys:
            self.cursor = "searched"
            await asyncio.Event().wait()
        self.cursor = "after a key"
        return self._keys.pop(0)


@pytest.mark.parametrize("keys", [[], [b"a"], [b"a", b"b"]])
async def test_a_search_that_takes_too_long_gives_what_it_has_found(keys):
    page = json.loads(await _page(SlowScan(keys), 2, None, 0.01))
    assert page == {"items": [{"key": key.decode()} for key in keys], "cursor": "searched"}
