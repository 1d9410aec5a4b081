"""Takes over a journal of version 1, which release 0.4.0 wrote.

Its records lie directly under `imports/DATABASE/`: arrays of the version, the server's address and
run id, and pairs of a name and a checksum. They were written before their keys, and without TTLs.
So an entry that comes from them proves less than others do.
"""

from contextlib import aclosing
from functools import partial

from kvstore import AsyncClient, AsyncTransaction, Record
from kvstore.datatools.from_redis.entry import Entry, decode_entry, entry_key, fields_of


async def convert(client: AsyncClient, records: bytes, entries: bytes, run_id: str) -> None:
    """Replaces the old records under the prefix `records` by entries under the prefix `entries`.
    `run_id` is that of the server which is being imported."""
    async with aclosing(client.scan_keys(start=records, end=entries)) as keys:
        async for key in keys:
            await client.run(partial(_convert_record, key, entries, run_id))


async def _convert_record(
    key: bytes, entries: bytes, current_run_id: str, txn: AsyncTransaction[bytes]
) -> None:
    if not (fields := fields_of(await txn.get(key) or b"", 1)):
        return
    address, run_id, written = fields
    found = await txn.get_many([entry_key(entries, name) for name, _ in written])
    for name, checksum in written:
        entry = Entry(name, [checksum], 1, address, run_id, None)
        if old := decode_entry(found.get(entry_key(entries, name), b"")):
            entry = entry._replace(checksums=[*old.checksums, checksum], version=old.version + 1)
            if old.run_id == current_run_id:  # the only proof that is still of use
                entry = entry._replace(address=old.address, run_id=old.run_id)
        txn.put(entry_key(entries, name), entry.encode())
    txn.delete(key)


def foreign_write(entry: Entry, record: Record | None) -> str | None:
    """Says what anyone but an import has done to the key of a converted entry, if anything."""
    if record is None:
        return "it was deleted in kvstore, or an import of 0.4.0 did not get to write it"
    return None if entry.describes(record) else "it has changed in kvstore since it was imported"
