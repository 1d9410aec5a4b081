"""The lag of a consumer group is the number of entries that it has yet to read."""

import pytest

from tests.redis.conftest import Commands


@pytest.mark.parametrize("read", [1, 3, 5])
@pytest.mark.parametrize(
    "removal", ["XDEL s 4 5", "XDEL s 2", "XTRIM s MAXLEN 0", "XTRIM s MAXLEN 1"]
)
async def test_removed_entries_are_no_lag(redis: Commands, read: int, removal: str) -> None:
    await redis.multi(*(f"XADD s {n} f v" for n in range(1, 6)), "XGROUP CREATE s g 0")
    await redis(f"XREADGROUP GROUP g c COUNT {read} STREAMS s >")
    await redis(removal)
    assert (await redis("XINFO GROUPS s"))[0][b"lag"] == len(await redis(f"XRANGE s {read + 1} +"))
    await redis("XREADGROUP GROUP g c STREAMS s >")
    assert (await redis("XINFO GROUPS s"))[0][b"lag"] == 0
    await redis("XADD s 9 f v")
    assert (await redis("XINFO GROUPS s"))[0][b"lag"] == 1
