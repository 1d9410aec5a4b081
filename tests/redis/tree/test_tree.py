"""The counted B+ tree, against a Python list."""

from bisect import bisect_left
from random import Random

import pytest

from kvstore.codec.routing import routing_key
from kvstore.gateways.redis.tree import budget, layout, node, pages, tree
from kvstore.gateways.redis.tree.errors import BudgetExceeded, StalePage, UnreadableCollection
from kvstore.gateways.redis.tree.layout import RootLocation
from kvstore.gateways.redis.tree.node import TreeNode, decode_node
from kvstore.gateways.redis.tree.root import decode_root
from tests.redis.tree.memory import ROOT_LOCATION, MemoryCollection

SEPARATOR = 3


@pytest.fixture
def tiny_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """Branches have four children, so a few hundred entries make a deep tree."""
    for module in (node, tree):
        monkeypatch.setattr(module, "PAGE_BYTES", 4 * node.LINK_WEIGHT)
    monkeypatch.setattr(tree, "ROOT_BYTES", 8 * node.LINK_WEIGHT)
    monkeypatch.setattr(tree, "_MERGE_BELOW", 2 * node.LINK_WEIGHT)
    monkeypatch.setattr(pages, "COMMIT_PAGES_MAX", 10**6)


def stored_entries(memory: MemoryCollection) -> list[bytes]:
    """Walks the stored tree, and checks its shape and that no page is left over."""
    root = decode_root(memory.root)
    unvisited = memory.pages

    def walk(branch: TreeNode) -> list[bytes]:
        if not branch.height:
            return branch.entries
        entries = []
        for separator, count, page in zip(branch.entries, branch.counts, branch.pages, strict=True):
            child, _ = decode_node(
                unvisited.pop(layout.page_key(ROOT_LOCATION.database, root.id, page))
            )
            assert child.height == branch.height - 1
            assert child.weight <= node.PAGE_BYTES or len(child.entries) == 1
            below = walk(child)
            assert (separator, count) == (below[0][: memory.separators[0]], len(below))
            entries += below
        return entries

    entries = walk(root.nodes[0])
    assert not unvisited
    assert list(memory.under(layout.REGISTRY).values()) == ([ROOT_LOCATION.key] if root.id else [])
    return entries


def draw_entry(random: Random) -> bytes:
    """Entries share prefixes that are longer than separators, and a few exceed a page."""
    length = random.choice([0, 1, 2, 3, 5, 8, 30, 30, 60, 60, random.choice([90, 700])])
    return bytes(random.choices(b"ab", k=min(length, 9))).ljust(length, b".")


@pytest.mark.usefixtures("tiny_pages")
@pytest.mark.parametrize("seed", range(5))
async def test_splices_by_position_match_a_list(seed: int) -> None:
    random, model = Random(seed), []
    memory = MemoryCollection([SEPARATOR], cache_bytes=random.choice([0, 20_000]))
    for _ in range(80):
        async with memory.changing() as collection:
            (subject,) = collection.trees
            for _ in range(random.randint(1, 4)):
                start = random.choice([0, len(model), random.randint(0, len(model))])
                stop = min(len(model), start + random.choice([0, 0, 0, 1, 1, 5, 40, 300]))
                entries = [draw_entry(random) for _ in range(random.choice([0, 0, 1, 1, 3, 150]))]
                await subject.splice(start, stop, entries)
                model[start:stop] = entries
                start, stop = sorted(random.randint(0, len(model) + 1) for _ in range(2))
                assert await subject.slice(start, stop) == model[start:stop]
                positions = random.choices(range(len(model)), k=5) if model else []
                assert await subject.entries_at(positions) == [model[at] for at in positions]
        assert stored_entries(memory) == model


@pytest.mark.usefixtures("tiny_pages")
@pytest.mark.parametrize("seed", range(4))
async def test_a_sorted_tree_grows_and_shrinks_like_a_sorted_list(seed: int) -> None:
    random, model = Random(seed), []
    memory = MemoryCollection([SEPARATOR], cache_bytes=50_000)
    for step in range(120):
        async with memory.changing() as collection:
            (subject,) = collection.trees
            for _ in range(8):
                is_growing = random.random() < (0.9 if step < 50 else 0.1) or not model
                key = draw_entry(random) if is_growing else random.choice(model)
                at = bisect_left(model, key)
                assert await subject.seek(key) == (at, model[at] if at < len(model) else None)
                exists = model[at : at + 1] == [key]
                await subject.splice(at, at + exists, [key] * is_growing)
                model[at : at + exists] = [key] * is_growing
        assert stored_entries(memory) == model
    async with memory.changing() as collection:
        await collection.trees[0].splice(0, len(model))
    assert not memory.data


async def filled(count: int) -> MemoryCollection:
    memory = MemoryCollection([8])
    async with memory.changing() as collection:
        await collection.trees[0].splice(0, 0, [b"%08d" % number for number in range(count)])
    return memory


async def test_a_small_collection_is_one_record() -> None:
    assert (await filled(500)).data == {}


async def test_pages_are_merged_when_most_entries_are_removed() -> None:
    memory = await filled(20_000)
    async with memory.changing() as collection:
        for kept in range(2000):
            await collection.trees[0].splice(kept, kept + 9)
    assert len(memory.pages) <= 2000 * 12 // (node.PAGE_BYTES // 4)


async def test_many_keys_are_prefetched_with_one_round_trip_for_each_level() -> None:
    memory = await filled(50_000)
    keys = [b"%08d" % number for number in range(7, 50_000, 1999)]
    (subject,) = memory.open().trees
    await subject.prefetch_keys(keys)
    assert [await subject.rank(key) for key in keys] == list(map(int, keys))
    assert memory.round_trips == subject.root.height == 2


async def test_a_reader_with_an_old_root_gets_stale_page_errors() -> None:
    memory = await filled(5000)
    (reader,) = memory.open().trees
    async with memory.changing() as collection:
        await collection.trees[0].splice(0, 1, [b"replaced"])
        await collection.trees[0].splice(4000, 5000)
    assert await reader.slice(2000, 2001) == [b"00002000"]
    for position in (0, 4999):  # a changed page, and a deleted one
        with pytest.raises(StalePage):
            await reader.slice(position, position + 1)


async def test_pages_of_an_aborted_transaction_in_the_cache_are_ignored() -> None:
    memory = await filled(5000)
    memory.cache = type(memory.cache)()
    committed = memory.root, dict(memory.data)
    async with memory.changing() as collection:
        await collection.trees[0].splice(0, 1, [b"aborted!"])
    memory.root, memory.data = committed
    assert await memory.open().trees[0].slice(0, 1) == [b"00000000"]


async def test_a_transaction_reads_a_bounded_amount(monkeypatch: pytest.MonkeyPatch) -> None:
    memory = await filled(50_000)
    monkeypatch.setattr(budget, "PAGE_BYTES_MAX", 100_000)
    with pytest.raises(BudgetExceeded):
        await memory.open().trees[0].all()


async def test_the_format_of_a_root_is_stable() -> None:
    memory = MemoryCollection([0])
    async with memory.changing() as collection:
        collection.metadata = b"M"
        await collection.trees[0].splice(0, 0, [b"a", b"bc"])
    assert memory.root == bytes.fromhex("01 00 01 01 4d 00 00000002 00000001 00000002") + b"abc"
    branch = TreeNode(1, [b"s"], [2], [3], [4])
    assert branch.encode() == bytes.fromhex(f"01 00000001 00000001 {2:016} {3:016} {4:016} 73")


async def test_a_truncated_or_newer_root_is_refused() -> None:
    root = (await filled(3)).root
    for end in range(len(root)):
        with pytest.raises(UnreadableCollection, match="damaged"):
            decode_root(root[:end])
    with pytest.raises(UnreadableCollection, match="upgrade"):
        decode_root(b"\x03" + root[1:])


@pytest.mark.parametrize("database", [b"redis/0/", b"{app}/0/"])
@pytest.mark.parametrize("key", [b"plain", b"{user:7}/cart", b"open{", b"a{b{c}"])
def test_pages_are_in_the_partition_of_their_root(database: bytes, key: bytes) -> None:
    page = layout.page_key(database, layout.new_collection_id(RootLocation(database, key)), 1)
    assert routing_key(page) == routing_key(database + key)


@pytest.mark.parametrize("key", [b"closed}", b"{}empty", b"long" * 1000])
def test_pages_share_a_partition_if_no_tag_leads_to_the_root(key: bytes) -> None:
    collection_id = layout.new_collection_id(RootLocation(b"redis/0/", key))
    assert len(collection_id) < 256
    assert len({routing_key(layout.page_key(b"redis/0/", collection_id, n)) for n in (1, 2)}) == 1
