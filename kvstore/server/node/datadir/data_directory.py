"""A node's data directory: its owner, the id of its data, and the lock that admits one process.

A node begins a new *incarnation* whenever it starts without data: in an empty directory, or after
discarding damaged data. Each incarnation has a random id, which is durable before the node talks to
any peer. `directory_layout.py` lists the files.
"""

import posixpath
from collections.abc import Iterable, Mapping
from dataclasses import replace
from random import Random
from typing import Final

from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.cluster.lineage import Lineage
from kvstore.errors import ConfigurationError
from kvstore.security.requirements import SecurityRequirements
from kvstore.server.node.datadir.ballast import Ballast
from kvstore.server.node.datadir.checksummed_file import write_file
from kvstore.server.node.datadir.damage_mark import (
    DamageMark,
    read_damage,
    remove_damage,
    write_damage,
)
from kvstore.server.node.datadir.directory_layout import (
    ENGINE_FOLDER,
    LOG_FOLDER,
    SET_ASIDE_FOLDER,
    LostIdentity,
    lock_directory,
    read_and_check_identity,
    unusable_directory_error,
)
from kvstore.server.node.datadir.identity import (
    IDENTITY_NAME,
    Identity,
    encode_identity,
)
from kvstore.server.node.datadir.recovery_mark import is_frozen, remove_recovery_mark
from kvstore.system.environment import FileLock, FileSystem
from kvstore.system.file_errors import FileErrorKind, classify_error

_PEERS_MAX: Final = 64


class DataDirectory:
    """An open data directory, locked until `close`. Not thread-safe."""

    def __init__(
        self, files: FileSystem, path: str, lock: FileLock, identity: Identity, random: Random
    ) -> None:
        self._files = files
        self._lock = lock
        self._identity = identity
        self._random = random
        self._damage: DamageMark | None = None
        self.path = path

    @classmethod
    def open(
        cls, path: str, node_id: NodeId, files: FileSystem, process_id: int, random: Random
    ) -> DataDirectory:
        """Opens and locks the data directory at `path`, creating it if necessary.

        `process_id` is shown to other processes that want the lock. `random` generates the ids that
        identify a node's data (incarnations). A directory that has data but has lost its identity
        is opened as damaged, because the incarnation of the data is unknown.

        Raises ConfigurationError, leaving existing files unchanged, if the directory is in use,
        belongs to another node, has a newer format, has a damaged identity and no data, is not a
        data directory, or cannot be read or written.
        """
        try:
            # Check before locking, so that a foreign directory stays untouched, and again
            # afterwards, because another process may have changed it.
            read_and_check_identity(files, path, node_id)
            files.make_folder(path)
            lock = lock_directory(files, path, process_id)
            try:
                found = read_and_check_identity(files, path, node_id)
                identity = found if isinstance(found, Identity) else Identity(node_id)
                if identity.incarnation:
                    # The file's writer may have crashed before it synced the directory.
                    files.sync_folder(path)
                elif not isinstance(found, LostIdentity):
                    identity = replace(identity, incarnation=new_incarnation(random))
                    write_file(files, path, IDENTITY_NAME, encode_identity(identity))
                directory = cls(files, path, lock, identity, random)
                directory._read_damage()
                if isinstance(found, LostIdentity):
                    directory.mark_damaged(found.reason)
            except BaseException:
                lock.release()
                raise
        except OSError as problem:
            raise unusable_directory_error(path, problem) from problem
        return directory

    @property
    def node_id(self) -> NodeId:
        """The node that owns the directory."""
        return self._identity.node_id

    @property
    def cluster_id(self) -> str | None:
        """The id of the node's cluster; None until it is recorded."""
        return self._identity.cluster_id

    @property
    def replica_id(self) -> ReplicaId | None:
        """The replica id that the cluster assigned; None until it is recorded."""
        return self._identity.replica_id

    @property
    def incarnation(self) -> int:
        """The random id of this directory's data; 0 if the identity was lost."""
        return self._identity.incarnation

    @property
    def members(self) -> Mapping[ReplicaId, str] | None:
        """The addresses of the cluster's nodes when this node joined; None for an initial node."""
        return self._identity.members

    @property
    def founders(self) -> int:
        """How many nodes founded the cluster, if this node is one of them; 0 until recorded."""
        return self._identity.founders

    @property
    def level(self) -> int:
        """The recorded feature level of the cluster."""
        return self._identity.level

    @property
    def peers(self) -> tuple[str, ...]:
        """The recorded addresses of other nodes."""
        return self._identity.peers

    @property
    def lineage(self) -> Lineage:
        """The recorded recoveries that the data have been through."""
        return self._identity.lineage

    @property
    def rebuilds(self) -> int:
        """How many times in a row damaged data were replaced in this directory."""
        return self._identity.rebuilds

    @property
    def protection_us(self) -> int:
        """The longest leader lease that this node may have granted before it restarted."""
        return self._identity.protection_us

    @property
    def is_log_pending(self) -> bool:
        """Whether the node has only just joined, so that a missing commit log is no damage."""
        return self._identity.is_log_pending

    @property
    def damage(self) -> DamageMark | None:
        """Why the data must not be used; None if they are usable."""
        return self._damage

    @property
    def log_folder(self) -> str:
        """The directory of the commit log."""
        return posixpath.join(self.path, LOG_FOLDER)

    @property
    def engine_folder(self) -> str:
        """The directory of the engine's files."""
        return posixpath.join(self.path, ENGINE_FOLDER)

    def record_identity(self, cluster_id: str, replica_id: ReplicaId) -> None:
        """Durably records the cluster id and the replica id, which never change. Idempotent.

        Raises ConfigurationError if different ids were recorded before, or if the write fails.
        """
        known = self._identity
        if known.cluster_id is not None or known.replica_id is not None:
            if (known.cluster_id, known.replica_id) == (cluster_id, replica_id):
                return
            raise ConfigurationError(
                f"the data directory {self.path} belongs to replica {known.replica_id} in cluster"
                f" {known.cluster_id}, not to replica {replica_id} in cluster {cluster_id}: start"
                " this node with an empty data directory, or in the cluster that it belongs to"
            )
        self._write_identity(replace(known, cluster_id=cluster_id, replica_id=replica_id))

    def record_log_created(self) -> None:
        """Records that the commit log exists. Call before the node takes part in Raft. Raises
        ConfigurationError if the write fails."""
        if self.is_log_pending:
            self._write_identity(replace(self._identity, is_log_pending=False))

    def record_lease_duration(self, protection_us: int) -> None:
        """Records the length of the leases that this process grants. Call before granting any.
        Raises ConfigurationError if the write fails.
        """
        if protection_us != self._identity.protection_us:
            self._write_identity(replace(self._identity, protection_us=protection_us))

    def record_cluster(self, level: int, peers: Iterable[str] = (), lineage: Lineage = ()) -> None:
        """Saves the cluster's feature level, the addresses of `peers` and the cluster's recoveries
        (`lineage`) in the IDENTITY file.

        A version of kvstore that is too old for that level refuses to open the directory.

        Ignores a full disk; the next call retries. Raises ConfigurationError if the write fails for
        another reason.
        """
        level = max(level, self._identity.level)
        addresses = tuple(sorted(peers)[:_PEERS_MAX])
        lineage = lineage or self.lineage
        self._write_identity_unless_full(
            replace(self._identity, level=level, peers=addresses, lineage=lineage)
        )

    def record_founders(self, count: int) -> None:
        """Records how many nodes founded the cluster. Ignores a full disk; raises
        ConfigurationError if the write fails for another reason."""
        self._write_identity_unless_full(replace(self._identity, founders=count))

    def record_requirements(self, requirements: SecurityRequirements) -> None:
        """Records the node's TLS and authentication requirements. Ignores a full disk; raises
        ConfigurationError if the write fails for another reason."""
        self._write_identity_unless_full(replace(self._identity, requirements=requirements))

    def _write_identity_unless_full(self, identity: Identity) -> None:
        """Writes `identity` to the IDENTITY file if it has changed. Does nothing on a full disk,
        or if the file was deleted, which the node reports as it does for any other file."""
        if identity == self._identity:
            return
        try:
            if not self._files.exists(posixpath.join(self.path, IDENTITY_NAME)):
                return
            write_file(self._files, self.path, IDENTITY_NAME, encode_identity(identity))
        except OSError as problem:
            if classify_error(problem) is FileErrorKind.SPACE:
                return
            raise unusable_directory_error(self.path, problem) from problem
        self._identity = identity

    def mark_damaged(self, reason: str) -> DamageMark:
        """Durably marks the data as damaged, so that it is no longer used, and returns the mark.

        The mark includes a new random id (incarnation) for the empty data with which the node
        will start over. Until the node has done so, later calls return the same mark. Raises
        ConfigurationError if the write fails.
        """
        if self._damage is None:
            damage = DamageMark(reason, new_incarnation(self._random))
            try:
                self._write_damage(damage)
            except OSError as problem:
                raise unusable_directory_error(self.path, problem) from problem
            self._damage = damage
        return self._damage

    def _write_damage(self, damage: DamageMark) -> None:
        try:
            write_damage(self._files, self.path, damage)
        except OSError as problem:
            if classify_error(problem) is not FileErrorKind.SPACE:
                raise
            # The ballast reserves space for the next start, which needs the damage mark even more.
            Ballast(self._files, self.path, 0).release()
            write_damage(self._files, self.path, damage)

    def begin_incarnation(
        self,
        cluster_id: str,
        replica_id: ReplicaId,
        members: Mapping[ReplicaId, str],
        level: int = 0,
    ) -> None:
        """Starts with empty data under a new random id (a new incarnation).

        The node becomes `replica_id`, in a cluster with these `members` and feature `level`.
        Damaged data are first set aside, replacing any data that were set aside earlier. If the
        call is interrupted, repeating it completes the work. Raises ConfigurationError on failure.
        """
        damage = self._damage
        incarnation = self.incarnation if damage is None else damage.next_incarnation
        try:
            if damage is not None:
                self._set_aside()
            self._write_identity(
                replace(
                    self._identity,
                    cluster_id=cluster_id,
                    replica_id=replica_id,
                    incarnation=incarnation,
                    members=dict(sorted(members.items())),
                    level=max(level, self._identity.level),
                    rebuilds=0 if damage is None else self.rebuilds + 1,
                    is_log_pending=True,
                )
            )
            if damage is not None:
                self._clear_damage()
        except OSError as problem:
            raise unusable_directory_error(self.path, problem) from problem

    def start_over(self, incarnation: int, missed_recovery: int = 0) -> None:
        """Moves the data aside and forgets the cluster, so that the node can join as a new one.
        `incarnation` is the id of its new, empty data.

        `missed_recovery` is the index of a recovery in which the node took no part. The data may
        then hold the only copy of some writes. So they become a data directory of their own, which
        nothing replaces later.

        If the call is interrupted, repeating it completes the work. Raises ConfigurationError on
        failure.
        """
        try:
            if missed_recovery:
                kept = self._set_aside(f"before-recovery-{missed_recovery}-{self.replica_id}")
                write_file(self._files, kept, IDENTITY_NAME, encode_identity(self._identity))
            else:
                self._set_aside()
            if is_frozen(self._files, self.path):
                remove_recovery_mark(self._files, self.path)
            if self._damage is not None:
                self._clear_damage()
        except OSError as problem:
            raise unusable_directory_error(self.path, problem) from problem
        requirements = self._identity.requirements
        self._write_identity(
            Identity(self.node_id, incarnation=incarnation, requirements=requirements)
        )

    def reset_rebuilds(self) -> None:
        """Resets the count of how often damaged data were replaced. Raises ConfigurationError if
        the write fails.
        """
        self._write_identity(replace(self._identity, rebuilds=0))

    def _write_identity(self, identity: Identity) -> None:
        try:
            write_file(self._files, self.path, IDENTITY_NAME, encode_identity(identity))
        except OSError as problem:
            raise unusable_directory_error(self.path, problem) from problem
        self._identity = identity

    def _set_aside(self, *subfolder: str) -> str:
        """Moves the data to set-aside/ or its `subfolder`, and returns that path. Replaces any data
        that were moved to the same place earlier."""
        aside = posixpath.join(self.path, SET_ASIDE_FOLDER, *subfolder)
        self._files.make_folder(aside)
        for folder in (LOG_FOLDER, ENGINE_FOLDER):
            source, target = posixpath.join(self.path, folder), posixpath.join(aside, folder)
            if not self._files.exists(source):
                continue  # set aside before a crash, or never created
            if self._files.exists(target):
                self._files.remove_folder(target)
            self._files.rename(source, target)
        self._files.sync_folder(aside)
        self._files.sync_folder(self.path)
        return aside

    def _read_damage(self) -> None:
        self._damage = read_damage(self._files, self.path)
        if self._damage is not None and self._damage.next_incarnation == self.incarnation:
            self._clear_damage()  # the node crashed just after the new incarnation began

    def _clear_damage(self) -> None:
        remove_damage(self._files, self.path)
        self._damage = None

    def close(self) -> None:
        """Releases the lock. Idempotent."""
        self._lock.release()


def new_incarnation(random: Random) -> int:
    """Returns a random, nonzero id for a node's data."""
    return random.getrandbits(64) or 1
