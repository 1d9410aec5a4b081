"""Derives the final revisions of a transaction's part from the records that it wrote.

A prepare assigns provisional revisions. The final revisions are higher by the number of writes that
the partition applies in between, so one key that is still unchanged reveals all of them.
"""

from __future__ import annotations

from collections.abc import Mapping

from kvstore.client.txn.parts import TxnPart
from kvstore.codec.command import OperationKind
from kvstore.codec.record import Record, decode_record
from kvstore.codec.results import Results, decode_results


class ProvisionalRevisions:
    """The revisions that a prepare gave to a transaction's writes in one partition.

    They are provisional: the commit may shift all of them by the same amount.
    """

    def __init__(self, part: TxnPart, body: bytes) -> None:
        """`body` holds the results that the prepare returned."""
        self.records: dict[bytes, Record] = {}
        """The record that the part wrote, for each key whose last operation is a Get."""
        self._written: list[int] = []
        results = decode_results(body)
        if not isinstance(results, Results) or not results.extras:
            return
        self._written = [each for each in results.revisions if each]
        last = dict(zip(part.keys, zip(part.kinds, results.extras, strict=False), strict=False))
        for key, (kind, stored) in last.items():
            if kind == OperationKind.GET and stored is not None:
                record = decode_record(stored)
                if self._written and record.mod_revision >= self._written[0]:
                    self.records[key] = record

    def last_revision(self, stored: Mapping[bytes, Record]) -> int:
        """Returns the final revision of the last write, or 0 if `stored` does not determine it.

        `stored` holds the keys of `records` as they were read after the commit.
        """
        for key, now in stored.items():
            record, last = self.records[key], self._written[-1]
            # A key that was recreated after the commit has a create revision above `last`.
            if now.version == record.version and now.create_revision <= last:
                return last + now.mod_revision - record.mod_revision
        return 0
