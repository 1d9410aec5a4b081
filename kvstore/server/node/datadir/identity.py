"""The IDENTITY file, which names a directory's owner (docs/internals/format-data-directory.md)."""

import posixpath
from collections.abc import Mapping
from dataclasses import astuple, dataclass, field
from typing import Final

from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.cluster.levels import LEVEL
from kvstore.cluster.lineage import Lineage, RecoveryRecord
from kvstore.errors import ConfigurationError, CorruptionError
from kvstore.security.requirements import SecurityRequirements
from kvstore.server.node.datadir.checksummed_file import (
    DamagedFile,
    decode_with_checksum,
    encode_with_checksum,
    read_file,
)
from kvstore.system.environment import FileSystem

_FORMAT_WITHOUT_INCARNATION: Final = 1
_FORMAT: Final = 2
"""The format at feature level 0. Each level adds one, so that older releases refuse the
directory."""
FORMAT_NEWEST: Final = _FORMAT + LEVEL
IDENTITY_NAME: Final = "IDENTITY"


@dataclass(frozen=True, slots=True)
class Identity:
    """The node and cluster that a data directory belongs to, and the random id of its data."""

    node_id: NodeId
    cluster_id: str | None = None
    """None until the node knows its cluster."""
    replica_id: ReplicaId | None = None
    """None until the cluster has assigned one."""
    incarnation: int = 0
    """The random, nonzero id of the node's current data; 0 in a directory of format 1."""
    members: Mapping[ReplicaId, str] | None = None
    """The addresses of the cluster's nodes when this node joined; None for an initial node."""
    rebuilds: int = 0
    """How many times in a row the node has replaced damaged data with a copy from its peers."""
    protection_us: int = 0
    """The longest lease that the node may have granted to a leader (cluster/raft/lease.py)."""
    level: int = 0
    """The highest feature level (cluster/levels.py) that the data may use."""
    peers: tuple[str, ...] = ()
    """Addresses of peers that the settings do not name, for use if the node's cluster map is
    damaged."""
    requirements: SecurityRequirements = field(default_factory=SecurityRequirements)
    """The node's TLS and authentication requirements at its last start; empty if release 0.2.0
    wrote the file."""
    lineage: Lineage = ()
    """The recoveries that the data have been through; empty in old directories."""
    founders: int = 0
    """How many nodes founded the cluster, if this node is one of them; 0 until it is recorded."""
    is_log_pending: bool = False
    """Whether the node has joined, but has not yet created its commit log or taken part in Raft."""

    @property
    def format(self) -> int:
        """The format of the data directory."""
        return _FORMAT + self.level


class NewerFormat(Exception):
    """The identity file has an unknown format. The message is the format number."""


def read_identity(files: FileSystem, path: str) -> Identity | None:
    """Returns the identity of the directory at `path`, or None if it has none. Changes nothing.

    Raises CorruptionError if the file is damaged, and ConfigurationError if its format is newer.
    """
    file_path = posixpath.join(path, IDENTITY_NAME)
    if not files.exists(file_path):
        return None
    try:
        return decode_identity(read_file(files, file_path))
    except DamagedFile as problem:
        raise CorruptionError(f"{file_path} is damaged: {problem}") from problem
    except NewerFormat as newer:
        raise newer_format_error(path, newer) from newer


def encode_identity(identity: Identity) -> bytes:
    """Returns the content of the identity file."""
    members = identity.members
    fields: dict[str, object] = {
        "format": identity.format,
        "node_id": identity.node_id,
        "life": identity.incarnation,
        "cluster_id": identity.cluster_id,
        "replica_id": identity.replica_id,
        "members": None
        if members is None
        else {str(replica): address for replica, address in members.items()},
    }
    if identity.rebuilds:
        fields["rebuilds"] = identity.rebuilds
    if identity.protection_us:
        fields["protection_us"] = identity.protection_us
    if identity.peers:
        fields["peers"] = identity.peers
    if identity.requirements.auth:
        fields["tls"], fields["auth"] = identity.requirements.tls, identity.requirements.auth
    if identity.lineage:
        fields["recoveries"] = [astuple(each) for each in identity.lineage]
    if identity.founders:
        fields["founders"] = identity.founders
    if identity.is_log_pending:
        fields["log_pending"] = True
    return encode_with_checksum(fields)


def decode_identity(data: bytes) -> Identity:
    """Parses the content of an identity file. Raises DamagedFile or NewerFormat."""
    fields = decode_with_checksum(data)
    found = fields.get("format")
    if not isinstance(found, int) or not _FORMAT_WITHOUT_INCARNATION <= found <= FORMAT_NEWEST:
        raise NewerFormat(found)
    has_incarnation = found > _FORMAT_WITHOUT_INCARNATION
    try:
        members = fields["members"] if has_incarnation else None
        return Identity(
            NodeId(fields["node_id"]),
            fields["cluster_id"],
            None if fields["replica_id"] is None else ReplicaId(fields["replica_id"]),
            fields["life"] if has_incarnation else 0,
            None
            if members is None
            else {ReplicaId(int(replica)): members[replica] for replica in members},
            fields.get("rebuilds", 0),
            fields.get("protection_us", 0),
            max(0, found - _FORMAT),
            tuple(fields.get("peers", ())),
            SecurityRequirements(fields.get("tls", ""), fields.get("auth", "")),
            tuple(RecoveryRecord(*each) for each in fields.get("recoveries", ())),
            fields.get("founders", 0),
            fields.get("log_pending", False),
        )
    except KeyError as problem:
        raise DamagedFile(f"it has no {problem}") from problem


def newer_format_error(path: str, newer: NewerFormat) -> ConfigurationError:
    """Returns the error for a directory that a newer release has written."""
    return ConfigurationError(
        f"the data directory {path} has format {newer}, and this release knows only"
        f" {FORMAT_NEWEST}: start the release that wrote it, or a newer one"
    )
