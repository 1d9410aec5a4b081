"""`scan_keys` with a separator lists one level, however many keys lie below it."""

import random

import pytest

from kvstore import InvalidArgument
from kvstore.client.scan.scan_part import LEVEL_KEYS_MIN
from tests.client.fake_cluster import FakePartition

pytestmark = pytest.mark.usefixtures("scans_by_leaders")


def names_of(keys, prefix, separator):
    parts = (key[len(prefix) :].partition(separator) for key in keys if key.startswith(prefix))
    return sorted({prefix + head + between for head, between, _ in parts})


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("separator", [b"/", b"//", b"\xff"])
@pytest.mark.parametrize("prefix", [b"", b"a", b"a/"])
async def test_each_name_comes_once_in_order_also_page_by_page(
    kv, cluster, prefix, separator, reverse
):
    draw, cluster.page_keys_max = random.Random(1), 3
    keys = {bytes(draw.choices(b"a/b\xff", k=draw.randint(1, 5))) for _ in range(150)}
    view = kv.prefixed("app/")
    await view.put_many(dict.fromkeys(keys, ""))
    expected = names_of(keys, prefix, separator)[:: -1 if reverse else 1]
    level = {"prefix": prefix, "separator": separator, "reverse": reverse}
    assert [name async for name in view.scan_keys(**level)] == expected
    assert [name async for name in view.scan_keys(**level, consistent=True)] == expected
    paged, cursor = [], None
    while len(paged) < len(expected):
        scan = view.scan_keys(**level, cursor=cursor, limit=7)
        paged += [name async for name in scan]
        cursor = scan.cursor
    assert paged == expected
    with pytest.raises(InvalidArgument, match="same prefix and separator"):
        view.scan_keys(cursor=cursor)
    assert [name async for name in view.scan_keys(**level, cursor=cursor)] == []


async def test_a_name_costs_one_small_page_of_each_partition(kv, cluster, monkeypatch):
    await kv.put_many({f"{name}/{number}": "" for name in "abc" for number in range(1200)})
    sizes, scan = [], FakePartition.scan
    monkeypatch.setattr(
        FakePartition, "scan", lambda *given: sizes.append(len(page := scan(*given))) or page
    )
    assert [name async for name in kv.scan_keys(separator="/")] == [b"a/", b"b/", b"c/"]
    assert len(sizes) <= 4 * len(cluster.partitions)
    assert max(sizes) < 16 * LEVEL_KEYS_MIN


@pytest.mark.parametrize("folder_keys", [1, 25, 100])
async def test_small_folders_are_read_in_few_pages(kv, cluster, folder_keys):
    await kv.put_many({f"{number // folder_keys}/{number}": "" for number in range(3000)})
    cluster.page_keys_max, pages = 3000, []
    names = [name async for name in kv.scan_keys(separator="/", receipts=pages)]
    assert len(names) == 3000 // folder_keys
    assert len(pages) <= 3 * len(cluster.partitions)
