"""Derives the final revisions of a transaction's writes in one partition from the written keys.

The prepare step assigns provisional revisions to the writes. The final revisions are all higher
by the same amount: the number of other writes that the partition applies between the prepare
and the commit. So reading one written key that has not changed since the commit reveals all the
final revisions.

That fails, and gives the revision 0, if the key was written again, if it is new and the partition
has had other writes, or if the partition does not respond in time.
"""

from collections.abc import Mapping

from kvstore.client.txn.commit.parts import TxnPart
from kvstore.codec.command import OperationKind
from kvstore.codec.record import Record, decode_record
from kvstore.codec.results import Results, decode_results


class ProvisionalRevisions:
    """The revisions assigned to a transaction's writes when one partition prepared them.

    They are provisional, because the commit may shift all of them by the same amount.
    """

    def __init__(self, part: TxnPart, body: bytes) -> None:
        """Reads the provisional revisions from `body`, the results of preparing `part`."""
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
        """Returns the revision that the transaction's last write got when it committed.

        `stored` holds the current records of the keys in `self.records`, read after the commit.
        Returns 0 if the revision cannot be derived from them.
        """
        for key, now in stored.items():
            record, last = self.records[key], self._written[-1]
            # A key that was recreated after the commit has a create revision above `last`.
            if now.version == record.version and now.create_revision <= last:
                return last + now.mod_revision - record.mod_revision
        return 0
