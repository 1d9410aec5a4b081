"""A plain model of a cluster, which writes its own continuous backup and remembers every state."""

import io
from dataclasses import astuple, replace
from types import SimpleNamespace

from kvstore import ConditionFailed, Record
from kvstore.backup.increment_file import IncrementWriter, StoredMark
from kvstore.backup.writer import BackupEncoder
from kvstore.codec.backup import encode_rows
from kvstore.codec.record import encode_record, with_time_left
from kvstore.codec.routing import partition_for
from kvstore.datatools.archive.head import HEAD, Head
from kvstore.datatools.archive.names import Base, Cause, Increment, Interruption
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.datatools.history.past import Past
from kvstore.datatools.history.selection import Selection
from kvstore.datatools.history.undo import Undo
from tests.backup.files import header, write_section

STEP_S = 1000
STEP_MS = 1000 * STEP_S
"""Mark n is at n steps. A step is so long that the test's own duration does not matter."""
CLOCK_OFFSETS_MS = (5 * STEP_MS, 70 * STEP_MS)


class Model:
    """Also stands in for the client and the transaction of an undo."""

    def __init__(self, folder):
        self.folder, self.data, self.dirty = folder, {}, set()
        self.number = self.revision = self.recovery_index = 0
        self.cluster_id, self.states, self.files = "c1", {}, {}
        self.mark(Cause.FIRST)

    def clock(self, key):
        return self.number * STEP_MS + CLOCK_OFFSETS_MS[partition_for(key, 2)]

    def put(self, key, value, ttl=None, if_revision=None, if_absent=False):
        old = self._write(key, 0 if if_absent else if_revision)
        version, created = (old.version, old.create_revision) if old else (0, self.revision)
        expiry_ms = self.clock(key) + round(1000 * ttl) if ttl else 0
        self.data[key] = Record(value, version + 1, created, self.revision, expiry_ms)

    def delete(self, key, if_revision=None):
        self._write(key, if_revision)

    def _write(self, key, if_revision):
        old = self.data.pop(key, None)
        if if_revision not in (None, old.mod_revision if old else 0):
            raise ConditionFailed("the key has changed")
        self.revision += 1
        self.dirty.add(key)
        return old

    async def cluster_map(self):
        return SimpleNamespace(cluster_id=self.cluster_id, recovery_index=self.recovery_index)

    async def get_many_records(self, keys):
        return {key: self.data[key] for key in keys if key in self.data}

    async def run(self, function):
        saved = dict(self.data)
        try:
            await function(self)
        except ConditionFailed:
            self.data = saved
            raise

    def values(self):
        return {key: record.value for key, record in self.data.items()}

    def mark(self, cause=None, early=()):
        """Writes an increment, and returns its time. The keys in `early` change just after."""
        gap = cause and Interruption(cause, self.number * STEP_MS)
        self.number += 1
        for key, record in list(self.data.items()):
            if 0 < record.expiry_ms <= self.clock(key):
                self.delete(key)
        if cause not in (None, Cause.STALL):
            self.chain, self._follows, self.dirty = self.number, "", set()
        time_ms, file = self.number * STEP_MS, io.BytesIO()
        mark = StoredMark("c1", 0, (1 << 40,) * 2, self._clocks(), time_ms, self._follows)
        writer = IncrementWriter(file, mark)
        writer.add((key, self._encoded(key)) for key in sorted(self.dirty.union(early)))
        writer.finish()
        name = Increment(self.number, 1, time_ms, file.tell(), gap).name
        self.files[self.number] = self._store(name, file)
        head = Head("c1", 1, increment=name, confirmed_ms=time_ms + (not early))
        (self.folder / HEAD).write_bytes(head.encode())
        self._follows, self.dirty, self.states[time_ms] = mark.fingerprint, set(), {**self.data}
        for key in early:
            self.put(key, b"%d" % self.revision)
        return time_ms

    def base(self, meanwhile=lambda: None):
        """Writes a base. `meanwhile` runs between the two partitions, and may take marks."""
        file, first, clocks = io.BytesIO(), self.number + 1, self._clocks()
        encoder = BackupEncoder(file, self.folder)
        encoder.write_header(replace(header(2), has_clocks=True))
        encoder.write_clocks(clocks)
        for partition in (0, 1):
            keys = sorted(key for key in self.data if partition_for(key, 2) == partition)
            records = [with_time_left(self._encoded(key), clocks[partition]) for key in keys]
            write_section(encoder, partition, 2, [encode_rows(keys, records)])
            meanwhile()
        encoder.finish()
        time_ms = self.mark()
        self._store(Base(self.number, first, self.chain, time_ms, encoder.bytes).name, file)

    def past(self):
        return Past(DirectoryStore(self.folder), lambda _problem: None)

    async def plan(self, since_ms, until_ms=None, selection=None):
        undo = Undo(self.past(), since_ms, until_ms, self.number * STEP_MS)
        undo.load(selection or Selection(b""))
        return undo, await undo.plan(self, lambda _keys: None)

    async def undo(self, *arguments, skip_changed=False):
        undo, plan = await self.plan(*arguments)
        done = await undo.commit(self, plan, skip_changed=skip_changed)
        return {effect.value: len(steps) for effect, steps in done.items() if steps}

    def _clocks(self):
        return tuple(self.number * STEP_MS + each for each in CLOCK_OFFSETS_MS)

    def _encoded(self, key):
        return encode_record(*astuple(self.data[key])) if key in self.data else None

    def _store(self, name, file):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(file.getvalue())
        return path
