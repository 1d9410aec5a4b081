"""A counted B+ tree: a sequence of byte strings with access by position, or by value if sorted."""

from bisect import bisect_left, bisect_right
from collections.abc import Awaitable, Callable, Sequence
from itertools import accumulate
from typing import Final

from kvstore.gateways.redis.tree import layout
from kvstore.gateways.redis.tree.budget import WorkBudget
from kvstore.gateways.redis.tree.cache import TreePage
from kvstore.gateways.redis.tree.node import PAGE_BYTES, TreeNode
from kvstore.gateways.redis.tree.pages import PageLink, child_links

ROOT_BYTES: Final = 2 * PAGE_BYTES
"""A tree is stored entirely in its root until its entries exceed this size."""
_MERGE_BELOW: Final = PAGE_BYTES // 4

ReadPages = Callable[[Sequence[PageLink]], Awaitable[list[TreePage]]]


class CountedTree:
    """A B+ tree of byte strings whose branches count their entries, which allows access by
    position. Changes stay private until `finalize`.

    Branches store only the first `separator_bytes` of an entry, so entries may be of any length.
    """

    def __init__(
        self, root: TreeNode, separator_bytes: int, read: ReadPages, budget: WorkBudget
    ) -> None:
        self.root = root
        self._separator_bytes = separator_bytes
        self._read = read
        self._budget = budget
        self._changed: dict[int, TreeNode] = {}
        """Private copies of pages, by number."""
        self._deleted: list[int] = []

    def __len__(self) -> int:
        return self.root.count

    @property
    def has_pages(self) -> bool:
        """Whether the tree has nodes stored outside its root."""
        return self.root.height > 0

    # --- reading

    async def all(self) -> list[bytes]:
        """Returns all entries."""
        return await self.slice(0, len(self))

    async def slice(self, start: int, stop: int) -> list[bytes]:
        """Returns the entries at the positions from `start` to `stop`, where 0 ≤ start."""
        stop = min(stop, len(self))
        if start >= stop:
            return []
        level = self.root
        while level.height:
            first, last, offset = _children_between(level, start, stop)
            start, stop = start - offset, stop - offset
            level = _concatenate(await self._load(child_links([level.copy_range(first, last + 1)])))
        return await self._charge(level.entries[start:stop])

    async def seek(self, key: bytes) -> tuple[int, bytes | None]:
        """Returns the position of the first entry ≥ `key` in a sorted tree, and that entry."""
        node, position = self.root, 0
        while node.height:
            index = await self._child_for(node, key)
            position += sum(node.counts[:index])
            node = await self._child(node, index)
        index = bisect_left(node.entries, key)
        position += index
        following = await self._charge(node.entries[index : index + 1])
        following = following or await self.slice(position, position + 1)
        return position, following[0] if following else None

    async def rank(self, key: bytes) -> int:
        """Returns the number of entries below `key` in a sorted tree."""
        return (await self.seek(key))[0]

    async def prefetch_keys(self, keys: Sequence[bytes]) -> None:
        """Reads the pages that `seek` needs for `keys`, with one round trip for each level."""
        level = self.root
        while level.height and len(keys) > 1:
            indexes = {max(bisect_right(level.entries, key) - 1, 0) for key in keys}
            links = [(level.pages[index], level.checksums[index]) for index in sorted(indexes)]
            children = await self._load(links)
            if level.height == 1:
                return
            level = _concatenate(children)

    async def entries_at(self, positions: Sequence[int]) -> list[bytes]:
        """Returns the entries at `positions`, with one round trip for each level."""
        level = self.root
        while level.height and positions:
            starts = list(accumulate(level.counts, initial=0))
            indexes = [bisect_right(starts, position) - 1 for position in positions]
            needed = sorted(set(indexes))
            new_starts = accumulate([level.counts[index] for index in needed], initial=0)
            shift = {i: start - starts[i] for i, start in zip(needed, new_starts, strict=False)}
            positions = [at + shift[i] for at, i in zip(positions, indexes, strict=True)]
            level = _concatenate(
                await self._load([(level.pages[i], level.checksums[i]) for i in needed])
            )
        return await self._charge([level.entries[position] for position in positions])

    async def _charge(self, entries: list[bytes]) -> list[bytes]:
        await self._budget.charge_entries(entries)
        return entries

    async def _child_for(self, branch: TreeNode, key: bytes) -> int:
        """Returns the last child whose first entry is ≤ `key`, or else the first child."""
        cut = key[: self._separator_bytes]
        low, high = bisect_left(branch.entries, cut), bisect_right(branch.entries, cut)
        while low < high:  # the separators of these children are too short to decide
            middle = (low + high) // 2
            node = await self._child(branch, middle)
            while node.height:
                node = await self._child(node, 0)
            if node.entries[0] <= key:
                low = middle + 1
            else:
                high = middle
        return max(low - 1, 0)

    async def _child(self, branch: TreeNode, index: int) -> TreeNode:
        number = branch.pages[index]
        if number in self._changed:
            return self._changed[number]
        return (await self._read([(number, branch.checksums[index])]))[0].node

    async def _load(self, links: Sequence[PageLink]) -> list[TreeNode]:
        changed = self._changed
        stored = iter(await self._read([link for link in links if link[0] not in changed]))
        return [changed[number] if number in changed else next(stored).node for number, _ in links]

    # --- writing

    async def splice(self, start: int, stop: int, entries: Sequence[bytes] = ()) -> None:
        """Replaces the entries from `start` to `stop`, where 0 ≤ start ≤ stop ≤ len(self)."""
        if start == stop and not entries:
            return
        await self._budget.charge_entries(entries)
        root = self.root
        await self._splice(root, start, stop, entries)
        while root.weight > (PAGE_BYTES if root.height else ROOT_BYTES):
            root = self._link_children(root.split(), root.height + 1, [])
        while root.height and len(root.pages) == 1:
            child = await self._child(root, 0)
            if child.weight > ROOT_BYTES:
                break
            self._delete(root.pages)
            root = child.copy_range()
        self.root = root if root.entries else TreeNode()

    async def _splice(
        self, node: TreeNode, start: int, stop: int, entries: Sequence[bytes]
    ) -> None:
        """Replaces the entries from `start` to `stop` in the subtree of `node`.

        Children are split or merged as needed. `node` itself may be left empty or too large.
        """
        if not node.height:
            node.entries[start:stop] = entries
            return
        shrinks = stop - start > len(entries)
        first, last, offset = _children_between(node, start, stop)
        combined = TreeNode(node.height - 1)
        for index in range(first, last + 1):
            count = node.counts[index]
            low, high = max(start - offset, 0), min(stop - offset, count)
            if high - low == count and not entries:
                await self._delete_below(node, index)
            else:
                child = self._changed.get(node.pages[index])
                if child is None:
                    child = (await self._child(node, index)).copy_range()
                await self._splice(child, low, high, entries)
                if first == last and not shrinks and child.weight <= PAGE_BYTES:
                    self._changed[node.pages[index]] = child
                    node.entries[index] = child.entries[0][: self._separator_bytes]
                    node.counts[index] = child.count
                    return
                combined.extend(child)
            offset, entries = offset + count, ()
        if shrinks and 0 < combined.weight < _MERGE_BELOW:
            first, last = await self._merge(combined, node, first, last)
        parent = self._link_children(combined.split(), node.height, node.pages[first : last + 1])
        node.replace(first, last + 1, parent)

    async def _merge(
        self, combined: TreeNode, branch: TreeNode, first: int, last: int
    ) -> tuple[int, int]:
        """Merges the small node `combined` with an adjacent child of `branch`, if both fit a page.

        `combined` replaces the children `first` to `last`. Returns that range, extended by any
        neighbor that was merged.
        """
        index = first - 1 if first else last + 1
        if index == len(branch.pages):
            return first, last
        neighbor = await self._child(branch, index)
        if combined.weight + neighbor.weight > PAGE_BYTES:
            return first, last
        end = 0 if first else len(combined.entries)
        combined.replace(end, end, neighbor)
        return min(first, index), max(last, index)

    def _link_children(
        self, children: list[TreeNode], height: int, reusable: list[int]
    ) -> TreeNode:
        """Stores `children` as pages, and returns a branch that links to them.

        The page numbers in `reusable` are used first, and pages that are left over are deleted.
        """
        self._delete(reusable[len(children) :])
        branch = TreeNode(height)
        for index, child in enumerate(children):
            number = reusable[index] if index < len(reusable) else layout.new_page_number()
            self._changed[number] = child
            branch.entries.append(child.entries[0][: self._separator_bytes])
            branch.counts.append(child.count)
            branch.pages.append(number)
            branch.checksums.append(0)  # `finalize` computes it
        return branch

    async def _delete_below(self, branch: TreeNode, index: int) -> None:
        """Deletes the descendants of a child, without reading any leaves."""
        level = branch.copy_range(index, index + 1)
        descendants: list[int] = []
        while level.height > 1:
            level = _concatenate(await self._load(child_links([level])))
            descendants += level.pages
        self._delete(descendants)

    def _delete(self, numbers: list[int]) -> None:
        self._deleted += numbers
        for number in numbers:
            self._changed.pop(number, None)

    def finalize(self) -> tuple[dict[int, TreePage], list[int]]:
        """Computes the checksums, and returns the pages to write and the pages to delete."""
        written: dict[int, TreePage] = {}
        self._finalize_children(self.root, written)
        deleted, self._deleted = self._deleted, []
        return written, deleted

    def _finalize_children(self, branch: TreeNode, written: dict[int, TreePage]) -> None:
        for index, number in enumerate(branch.pages):
            if number in self._changed:
                child = self._changed.pop(number)
                self._finalize_children(child, written)
                written[number] = TreePage.from_node(child)
                branch.checksums[index] = written[number].checksum


def _children_between(branch: TreeNode, start: int, stop: int) -> tuple[int, int, int]:
    """Finds the children of `branch` that hold the entries from `start` to `stop`.

    Returns the index of the first such child, the index of the last, and the position
    within `branch` at which the entries of the first child begin.
    """
    ends = list(accumulate(branch.counts))
    first = min(bisect_right(ends, start), len(ends) - 1)
    return first, max(first, bisect_left(ends, stop)), ends[first] - branch.counts[first]


def _concatenate(nodes: list[TreeNode]) -> TreeNode:
    """Returns one node, only for reading, with the contents of `nodes`."""
    if len(nodes) == 1:
        return nodes[0]
    joined = TreeNode(nodes[0].height)
    for node in nodes:
        joined.extend(node)
    return joined
