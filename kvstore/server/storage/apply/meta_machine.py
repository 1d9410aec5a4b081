"""The meta group's state machine: the cluster map, users and roles, stored in the engine.

The map and the users have separate versions (epochs). Clients follow the map's epoch, which a
change of users leaves alone.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from kvstore.cluster.ids import META_GROUP, Term
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import apply
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.configuration_format import encode_configuration
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.codec.byteslist import CodecError
from kvstore.codec.command import rules_at
from kvstore.codec.meta import decode_map, decode_meta_command, encode_map
from kvstore.codec.peer.scrub import is_mark
from kvstore.errors import InvariantViolation
from kvstore.security.access import Access, AccessChange
from kvstore.security.access_format import (
    decode_access,
    decode_access_change,
    encode_access,
    is_access_change,
)
from kvstore.server.storage.apply.applier import latest_configuration
from kvstore.server.storage.engine.engine import Engine
from kvstore.server.storage.engine.keys import Keyspace, keyspace_prefix
from kvstore.server.storage.state.position import encode_position, load_position

_ACCESS: Final = b"access"
"""The key of the users' record, after the keyspace prefix. The record exists only after the first
change of users, so until then the state has the same bytes as in release 0.1.0.
"""


class MetaStateMachine:
    """Applies the meta group's entries. `map` is None until the cluster is bootstrapped."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.on_access_changed: Callable[[AccessChange], None] | None = None
        """Called with each change of users or roles that an entry has put into effect."""
        self.reload()

    def reload(self) -> None:
        """Reloads the state from the engine, for example after a snapshot was installed."""
        position = load_position(self._engine, META_GROUP)
        self._generation = position.generation
        self.applied_index = position.applied_index
        data = self._key(Keyspace.DATA)
        stored, access = self._engine.get_many([data, data + _ACCESS])
        self.map: ClusterMap | None = decode_map(stored) if stored else None
        self.access = decode_access(access) if access else Access()

    @property
    def rules(self) -> int:
        """The version of the apply rules with which leaders tag their commands."""
        return rules_at(0 if self.map is None else self.map.level)

    def apply(self, entries: Sequence[Entry]) -> bool:
        """Applies `entries`, and returns whether the cluster map changed.

        The entries must follow the applied index. Engine errors propagate, and then nothing was
        applied.
        """
        cluster_map, access = self.preview(entries)
        applied_index = entries[-1].index
        batch = self._engine.new_batch()
        batch.put(self._key(Keyspace.STATE), encode_position(applied_index, 0, entries[-1].term))
        # An empty value means that the cluster is not bootstrapped yet.
        batch.put(self._key(Keyspace.DATA), encode_map(cluster_map) if cluster_map else b"")
        if access is not self.access:
            batch.put(self._key(Keyspace.DATA) + _ACCESS, encode_access(access))
        configuration = latest_configuration(entries)
        if configuration is not None:
            batch.put(self._key(Keyspace.CONFIGURATION), configuration)
        self._engine.write(batch)
        self.applied_index = applied_index
        changed = cluster_map is not self.map
        before, self.map, self.access = self.access, cluster_map, access
        if access is not before:
            self._report_changes(before, entries)
        return changed

    def _report_changes(self, access: Access, entries: Sequence[Entry]) -> None:
        """Reports the changes that the applied `entries` have made to `access`."""
        report = self.on_access_changed
        for entry in entries:
            if report is not None and _is_command(entry) and is_access_change(entry.data):
                change = decode_access_change(entry.data)
                before, access = access, access.with_change(change)
                if access is not before:
                    report(change)

    def preview(self, entries: Iterable[Entry]) -> tuple[ClusterMap | None, Access]:
        """Returns the cluster map and the users as they would be after `entries`, without applying
        them."""
        cluster_map, access = self.map, self.access
        applied_index = self.applied_index
        for entry in entries:
            if entry.index != applied_index + 1:
                raise InvariantViolation(f"meta entry {entry.index} applied after {applied_index}")
            applied_index = entry.index
            if not _is_command(entry):
                continue
            if is_access_change(entry.data):
                access = _apply_access_change(access, entry)
            else:
                cluster_map = _apply_command(cluster_map, entry)
        return cluster_map, access

    def replace(
        self, cluster_map: ClusterMap, access: Access, term: Term, members: Configuration
    ) -> None:
        """Replaces the whole state with that of a recovered cluster, in one engine write."""
        batch = self._engine.new_batch()
        batch.put(self._key(Keyspace.STATE), encode_position(cluster_map.recovery_index, 0, term))
        batch.put(self._key(Keyspace.CONFIGURATION), encode_configuration(members))
        batch.put(self._key(Keyspace.DATA), encode_map(cluster_map))
        batch.put(self._key(Keyspace.DATA) + _ACCESS, encode_access(access))
        self._engine.write(batch)
        self.reload()

    def _key(self, keyspace: Keyspace) -> bytes:
        return keyspace_prefix(META_GROUP, self._generation, keyspace)


def _is_command(entry: Entry) -> bool:
    return bool(entry.data) and entry.kind is EntryKind.NORMAL and not is_mark(entry)


def _apply_command(cluster_map: ClusterMap | None, entry: Entry) -> ClusterMap | None:
    try:
        command = decode_meta_command(entry.data)
    except CodecError as problem:
        # Only a leader proposes meta commands, and it encodes them itself.
        raise InvariantViolation(f"meta entry {entry.index} is not a valid command") from problem
    return apply(cluster_map, command).state


def _apply_access_change(access: Access, entry: Entry) -> Access:
    try:
        return access.with_change(decode_access_change(entry.data))
    except CodecError as problem:
        raise InvariantViolation(f"meta entry {entry.index} is not a user change") from problem
