"""The reads that a `Client` may make in the calling thread (client/sync/blocking_reads.py).

The protocol has a module of its own, which is not compiled: mypyc would turn it into a trait.
"""

from collections.abc import Collection
from typing import Protocol

from kvstore.client.scan.ranges import ScanRange
from kvstore.client.scan.scan_part import LivePageSource
from kvstore.codec.scan import Page


class ThreadReads(Protocol):
    """Each method blocks, and returns None if the event loop has to do the read."""

    @property
    def cluster_id(self) -> str:
        """The id of the client's cluster, or "" if it is not known yet."""

    def merged_page(self, pages: LivePageSource, rest: ScanRange, counts: bool) -> Page | None:
        """Returns the rows of `rest`, or their number. Notes its attempt in `pages.earlier`."""

    def records(self, keys: Collection[bytes], timeout_s: float) -> dict[bytes, bytes] | None:
        """Returns the stored records of the `keys` that exist, in their order."""
