"""A node's data directory: whose data it holds, of which life, and that only one process uses it.

A *life* begins with an empty directory, or where damaged data were given up, and is told by a
random token. It is on stable storage before the node says anything to others.
`directory_layout.py` lists the files.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Mapping
from dataclasses import replace
from random import Random
from typing import Final

from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.errors import ConfigurationError
from kvstore.node.datadir.ballast import Ballast
from kvstore.node.datadir.damage_mark import Damage, read_damage, remove_damage, write_damage
from kvstore.node.datadir.directory_layout import (
    ENGINE_FOLDER,
    LOG_FOLDER,
    SET_ASIDE_FOLDER,
    Lost,
    checked_identity,
    take_lock,
    unusable,
)
from kvstore.node.datadir.identity import (
    IDENTITY_NAME,
    Identity,
    encode_identity,
)
from kvstore.node.datadir.sealed_file import write_file
from kvstore.security.requirements import Requirements
from kvstore.system.environment import FileSystem, Lock
from kvstore.system.file_errors import Trouble, trouble_of

_PEERS_MAX: Final = 64


class DataDirectory:
    """An open data directory, locked until `close`. One thread at a time."""

    def __init__(
        self, files: FileSystem, path: str, lock: Lock, identity: Identity, random: Random
    ) -> None:
        self._files = files
        self._lock = lock
        self._identity = identity
        self._random = random
        self._damage: Damage | None = None
        self.path = path

    @classmethod
    def open(
        cls, path: str, node_id: NodeId, files: FileSystem, process_id: int, random: Random
    ) -> DataDirectory:
        """Opens and locks the data directory at `path`; makes it if there is none.

        `process_id` is of this process, and shown to others that want the directory. `random`
        gives the tokens of lives.

        One that has data and has lost its identity is opened as damaged: whose life they are of is
        not known any more, so they must not be used.

        Raises ConfigurationError when it is in use, of another node, of a newer format, damaged
        without any data in it, no data directory at all, or cannot be read or written. Nothing that
        was there is changed then.
        """
        try:
            # Looked at before the lock is taken, so that a directory that is not ours stays
            # untouched; and again after, because another process may have been at work.
            checked_identity(files, path, node_id)
            files.make_folder(path)
            lock = take_lock(files, path, process_id)
            try:
                found = checked_identity(files, path, node_id)
                identity = found if isinstance(found, Identity) else Identity(node_id)
                if identity.life:
                    # It may be there only because its writer died before this.
                    files.sync_folder(path)
                elif not isinstance(found, Lost):
                    identity = replace(identity, life=_new_life(random))
                    write_file(files, path, IDENTITY_NAME, encode_identity(identity))
                directory = cls(files, path, lock, identity, random)
                directory._read_damage()
                if isinstance(found, Lost):
                    directory.mark_damaged(found.reason)
            except BaseException:
                lock.release()
                raise
        except OSError as problem:
            raise unusable(path, problem) from problem
        return directory

    @property
    def node_id(self) -> NodeId:
        """The node it belongs to."""
        return self._identity.node_id

    @property
    def cluster_id(self) -> str | None:
        """The cluster it belongs to; None until that is recorded."""
        return self._identity.cluster_id

    @property
    def replica_id(self) -> ReplicaId | None:
        """The replica id the cluster gave it; None until that is recorded."""
        return self._identity.replica_id

    @property
    def life(self) -> int:
        """The token of the life whose data these are; 0: that is not known any more."""
        return self._identity.life

    @property
    def members(self) -> Mapping[ReplicaId, str] | None:
        """Of one that joined a cluster that was there: its nodes then, and their addresses."""
        return self._identity.members

    @property
    def level(self) -> int:
        """The feature level of the cluster, as far as it was recorded."""
        return self._identity.level

    @property
    def peers(self) -> tuple[str, ...]:
        """The addresses of other nodes, as far as they were recorded."""
        return self._identity.peers

    @property
    def rebuilds(self) -> int:
        """How often in a row damaged data were given up here."""
        return self._identity.rebuilds

    @property
    def protection_us(self) -> int:
        """For how long the process before may have promised to protect a leader."""
        return self._identity.protection_us

    @property
    def damage(self) -> Damage | None:
        """Why the data must not be used; None: they may."""
        return self._damage

    @property
    def log_folder(self) -> str:
        """Where the commit log is."""
        return posixpath.join(self.path, LOG_FOLDER)

    @property
    def engine_folder(self) -> str:
        """Where the engine's files are."""
        return posixpath.join(self.path, ENGINE_FOLDER)

    def record_identity(self, cluster_id: str, replica_id: ReplicaId) -> None:
        """Records once and for all what the cluster said; on stable storage when this returns.

        The same again does nothing. Raises ConfigurationError when another cluster or replica id
        was recorded before, or when it cannot be written.
        """
        known = self._identity
        if known.cluster_id is not None or known.replica_id is not None:
            if (known.cluster_id, known.replica_id) == (cluster_id, replica_id):
                return
            raise ConfigurationError(
                f"the data directory {self.path} is of replica {known.replica_id} in cluster"
                f" {known.cluster_id}, not of replica {replica_id} in cluster {cluster_id}: start"
                " this node with an empty data directory, or in the cluster that it belongs to"
            )
        self._record(replace(known, cluster_id=cluster_id, replica_id=replica_id))

    def record_protection(self, protection_us: int) -> None:
        """Records for how long this process promises to protect leaders, before it does. Raises
        ConfigurationError when it cannot be written."""
        if protection_us != self._identity.protection_us:
            self._record(replace(self._identity, protection_us=protection_us))

    def record_cluster(self, level: int, peers: Iterable[str] = ()) -> None:
        """Records the cluster's feature level, so that releases that do not know it refuse the
        directory. Records the addresses of `peers`, too.

        A full disk is no reason to stop: the same again tries again. Raises ConfigurationError
        when it cannot be written for another reason.
        """
        level = max(level, self._identity.level)
        addresses = tuple(sorted(peers)[:_PEERS_MAX])
        self._record_if_room(replace(self._identity, level=level, peers=addresses))

    def record_requirements(self, requirements: Requirements) -> None:
        """Records what the node requires of callers. Fails like `record_cluster`."""
        self._record_if_room(replace(self._identity, requirements=requirements))

    def _record_if_room(self, identity: Identity) -> None:
        if identity == self._identity:
            return
        try:
            write_file(self._files, self.path, IDENTITY_NAME, encode_identity(identity))
        except OSError as problem:
            if trouble_of(problem) is Trouble.SPACE:
                return
            raise unusable(self.path, problem) from problem
        self._identity = identity

    def mark_damaged(self, reason: str) -> Damage:
        """Records that the data must not be used any more; on stable storage when this returns.

        What is recorded stays until a new life begins, and so does the token that it will have.
        Raises ConfigurationError when it cannot be written.
        """
        if self._damage is None:
            damage = Damage(reason, _new_life(self._random))
            try:
                self._write_damage(damage)
            except OSError as problem:
                raise unusable(self.path, problem) from problem
            self._damage = damage
        return self._damage

    def _write_damage(self, damage: Damage) -> None:
        try:
            write_damage(self._files, self.path, damage)
        except OSError as problem:
            if trouble_of(problem) is not Trouble.SPACE:
                raise
            # A start on a full disk has this in reserve, and there is nothing it needs more.
            Ballast(self._files, self.path, 0).give_up()
            write_damage(self._files, self.path, damage)

    def begin_life(
        self,
        cluster_id: str,
        replica_id: ReplicaId,
        members: Mapping[ReplicaId, str],
        level: int = 0,
    ) -> None:
        """Begins a new life, as `replica_id` among `members` (addresses, by replica id), in a
        cluster of that feature level.

        Damaged data are set aside first, in place of what was set aside before. Where it ends in
        the middle, the same again completes it. Raises ConfigurationError when it cannot be done.
        """
        damage = self._damage
        life = self.life if damage is None else damage.next_life
        try:
            if damage is not None:
                self._set_aside()
            self._record(
                replace(
                    self._identity,
                    cluster_id=cluster_id,
                    replica_id=replica_id,
                    life=life,
                    members=dict(sorted(members.items())),
                    level=max(level, self._identity.level),
                    rebuilds=0 if damage is None else self.rebuilds + 1,
                )
            )
            if damage is not None:
                self._forget_damage()
        except OSError as problem:
            raise unusable(self.path, problem) from problem

    def forget_rebuilds(self) -> None:
        """They count no more. Raises ConfigurationError when that cannot be written."""
        self._record(replace(self._identity, rebuilds=0))

    def _record(self, identity: Identity) -> None:
        try:
            write_file(self._files, self.path, IDENTITY_NAME, encode_identity(identity))
        except OSError as problem:
            raise unusable(self.path, problem) from problem
        self._identity = identity

    def _set_aside(self) -> None:
        """One life's remains are kept, for whoever wants to know what was wrong with them."""
        aside = posixpath.join(self.path, SET_ASIDE_FOLDER)
        self._files.make_folder(aside)
        for folder in (LOG_FOLDER, ENGINE_FOLDER):
            source, target = posixpath.join(self.path, folder), posixpath.join(aside, folder)
            if not self._files.exists(source):
                continue  # set aside before a crash, or never made
            if self._files.exists(target):
                self._files.remove_folder(target)
            self._files.rename(source, target)
        self._files.sync_folder(aside)
        self._files.sync_folder(self.path)

    def _read_damage(self) -> None:
        self._damage = read_damage(self._files, self.path)
        if self._damage is not None and self._damage.next_life == self.life:
            self._forget_damage()  # a crash came right after the new life had begun

    def _forget_damage(self) -> None:
        remove_damage(self._files, self.path)
        self._damage = None

    def close(self) -> None:
        """Lets another process have it. Closing twice does nothing."""
        self._lock.release()


def _new_life(random: Random) -> int:
    return random.getrandbits(64) or 1
