"""How `kvstore status` describes a hot partition."""

from kvstore.cli.admin.hot import describe_hot_spot
from kvstore.client.admin.hot_keys import HotKey, HotSpot


def test_a_long_key_does_not_fill_the_screen():
    keys = tuple(
        HotKey(key=key, partition=3, per_s=20.0, share=0.1) for key in (b"short", 4000 * b"x")
    )
    line = describe_hot_spot(HotSpot(3, 0.5, keys, "nothing"), 16)
    assert "hottest keys: short (20/s), xxx" in line
    assert "x… (4000 bytes) (20/s)" in line
    assert len(line) < 400
