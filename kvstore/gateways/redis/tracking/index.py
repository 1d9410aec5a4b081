"""Dicts that give their memory back, so that the table of tracked keys stays within its budget."""

import sys
from typing import Final

_SPARSE_BYTES: Final = 128
"""The memory for each entry beyond which a dict is rebuilt. A new dict takes under 80."""


class Index[T](dict[bytes, dict[T, None]]):
    """An ordered set of members for each key. A key without members is absent."""

    def add(self, key: bytes, member: T) -> None:
        """Adds `member` to the set of `key`, unless it is there."""
        self.setdefault(key, {})[member] = None

    def remove(self, key: bytes, member: T) -> None:
        """Removes `member` from the set of `key`, where it must be."""
        delete_and_shrink(self[key], member)
        if not self[key]:
            delete_and_shrink(self, key)


def delete_and_shrink[T, V](entries: dict[T, V], key: T) -> None:
    """Deletes `key`. Rebuilds a sparse dict, because a deletion never shrinks a dict."""
    del entries[key]
    if sys.getsizeof(entries) > _SPARSE_BYTES * (len(entries) + 2):
        kept = list(entries.items())
        entries.clear()
        entries.update(kept)
