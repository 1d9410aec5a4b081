"""A plain model of a cluster, which writes its own continuous backup and remembers every state."""

import io
from dataclasses import astuple, replace
from types import SimpleNamespace

from kvstore import Change, ChangeKind, ConditionFailed, Record
from kvstore.backup.increment_file import IncrementWriter, StoredMark
from kvstore.backup.writer import BackupEncoder
from kvstore.client.rights import OwnRights
from kvstore.codec.backup import encode_rows
from kvstore.codec.record import encode_record, with_time_left
from kvstore.codec.routing import partition_for
from kvstore.datatools.archive.head import HEAD, Head, read_head
from kvstore.datatools.archive.names import Base, Cause, Increment, Interruption
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.datatools.history.past import Past
from tests.backup.files import header, write_section

STEP_S = 1000
STEP_MS = 1000 * STEP_S
"""Mark n is at n steps. A step is so long that the test's own duration does not matter.
`in_seconds` (conftest.py) gives a model the real interval of a second."""
CLOCK_OFFSETS_MS = (5 * STEP_MS, 70 * STEP_MS)


class Model:
    """Also stands in for the client and the transaction of an undo."""

    def __init__(self, folder, step_ms=STEP_MS):
        self.step_ms, self.time_ms = step_ms, 0
        self.folder, self.data, self.dirty = folder, {}, set()
        self.number = self.recovery_index = 0
        self.revision = 1000  # above those in the headers of the bases
        self.cluster_id, self.states, self.files = "c1", {}, {}
        self.changes, self.commits, self.before_commit = [], 0, None
        self.mark(Cause.FIRST)

    def clock(self, key, at_ms=None):
        return (at_ms or self.time_ms) + CLOCK_OFFSETS_MS[partition_for(key, 2)]

    def put(self, key, value, ttl=None, if_revision=None, if_absent=False):
        old = self._write(ChangeKind.PUT, key, 0 if if_absent else if_revision)
        version, created = (old.version, old.create_revision) if old else (0, self.revision)
        expiry_ms = self.clock(key) + round(1000 * ttl) if ttl else 0
        self.data[key] = Record(value, version + 1, created, self.revision, expiry_ms)

    def delete(self, key, if_revision=None):
        self._write(ChangeKind.DELETE, key, if_revision)

    def _write(self, kind, key, if_revision=None):
        old = self.data.pop(key, None)
        if if_revision not in (None, old.mod_revision if old else 0):
            raise ConditionFailed("the key has changed")
        self.revision += 1
        self.dirty.add(key)
        self.changes.append(Change(kind, key, None, self.revision, 0))
        return old

    async def _own_rights(self):
        return OwnRights()

    async def cluster_map(self):
        return SimpleNamespace(cluster_id=self.cluster_id, recovery_index=self.recovery_index)

    async def get_many_records(self, keys):
        return {key: self.data[key] for key in keys if key in self.data}

    async def run(self, function):
        race, self.before_commit = self.before_commit, None
        if race:
            race()
        saved = dict(self.data), set(self.dirty), list(self.changes)
        try:
            await function(self)
        except ConditionFailed:
            self.data, self.dirty, self.changes = saved
            raise
        self.commits += 1

    def values(self):
        return {key: record.value for key, record in self.data.items()}

    def mark(self, cause=None, early=()):
        """Writes an increment, and returns its time. The keys in `early` change just after."""
        gap = cause and Interruption(cause, self.time_ms)
        self.number += 1
        self.time_ms += self.step_ms
        for key, record in list(self.data.items()):
            if 0 < record.expiry_ms <= self.clock(key):
                self._write(ChangeKind.EXPIRY, key)
        if cause not in (None, Cause.STALL):
            self.chain, self._follows, self.dirty = self.number, "", set()
        time_ms, file = self.time_ms, io.BytesIO()
        mark = StoredMark("c1", 0, (self.revision,) * 2, self._clocks(), time_ms, self._follows)
        writer = IncrementWriter(file, mark)
        writer.add((key, self._encoded(key)) for key in sorted(self.dirty.union(early)))
        writer.finish()
        name = Increment(self.number, 1, time_ms, file.tell(), gap).name
        self.files[self.number] = self._store(name, file)
        head = Head("c1", 1, "running", increment=name, confirmed_ms=time_ms + (not early))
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

    def stop_backup(self):
        """Stops the backup until the next mark."""
        head = read_head(DirectoryStore(self.folder))[0]
        stopped = replace(head, owner="", confirmed_ms=self.time_ms)
        (self.folder / HEAD).write_bytes(stopped.encode())

    def _clocks(self):
        return tuple(self.time_ms + each for each in CLOCK_OFFSETS_MS)

    def _encoded(self, key):
        return encode_record(*astuple(self.data[key])) if key in self.data else None

    def _store(self, name, file):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(file.getvalue())
        return path


class ModelStream:
    """Stands in for `ChangedKeys`, which reads the change stream of a cluster."""

    def __init__(self, model, _prefix, counts):
        self._model, self._counts, self.by_partition = model, counts, {}

    async def current_revisions(self):
        return {0: self._model.revision}

    async def start(self, since):
        self._since = since[0]

    async def catch_up(self, revisions):
        new = (each for each in self._model.changes if self._since < each.revision <= revisions[0])
        self.by_partition = {0: {each.key: each.revision for each in new if self._counts(each)}}

    def close(self):
        self.by_partition = {}
