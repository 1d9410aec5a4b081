"""Keeps a forgotten `--tls` or `--auth` flag from weakening a cluster's security.

If either flag is missing, the node inherits the requirement before it starts serving. It reads
the requirements that it recorded at its last start, and asks the other nodes for theirs. It
keeps asking any node that did not answer.

The requirements are not in the cluster map, because a node needs them before it serves, even
without a majority. A node inherits only at startup, or from a peer that was unreachable then.
Otherwise one `--auth on` would switch all nodes at once, and could not be undone node by node.

A node outside loopback that neither gets nor inherits `--auth on` refuses to start, unless its
settings allow anonymous callers.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

import structlog

from kvstore.client.transport.channel import STATUS, call_once
from kvstore.cluster.errors import ENCRYPTED_ONLY
from kvstore.cluster.ids import META_GROUP, Index, NodeId, ReplicaId
from kvstore.errors import ConfigurationError, KVStoreError
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.http2.connecting import resolve_host
from kvstore.net.status import CallFailed
from kvstore.security.access_format import is_access_change
from kvstore.security.requirements import SecurityRequirements, effective_requirements
from kvstore.server.node.datadir.identity import Identity, read_identity
from kvstore.server.node.dependencies import NodeDependencies
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.settings.settings_fields import parse_address
from kvstore.server.replica.host import Host
from kvstore.server.service.admin.join_client import JoinPauses

_TIMEOUT_S: Final = 1.0
_RETRY_S: Final = 0.25

_log: Final = structlog.get_logger("kvstore.node")


class StricterPeer(KVStoreError):
    """Raised when a peer turns out to have stricter TLS or authentication requirements.

    The peer responded only after this node had started, so this node must restart.
    """


class SecurityInheritance:
    """Determines whether a starting node must require TLS and authentication.

    What the flags leave unset is inherited from the node's last start and from its peers.
    """

    def __init__(self, settings: NodeSettings, dependencies: NodeDependencies) -> None:
        self._settings = settings
        self._dependencies = dependencies
        has_files = settings.tls_files is not None
        tls = settings.tls or ("required" if has_files else "")
        auth = settings.auth if "auth" in settings.model_fields_set else ""
        self._given = SecurityRequirements(tls, auth)
        identity = None
        with suppress(KVStoreError, OSError):  # reported when the directory is opened
            identity = read_identity(dependencies.files, str(settings.data_dir))
        self._identity = identity or Identity(NodeId(settings.node_id))
        self._peer_requirements: dict[str, SecurityRequirements] = {}
        self._failures: dict[str, str] = {}
        """Why the last query of a peer has failed, by address."""

    @property
    def requirements(self) -> SecurityRequirements:
        """The node's TLS and authentication requirements, given the responses so far. Raises
        ConfigurationError if the node cannot meet them.
        """
        return effective_requirements(
            self._given, self._identity.requirements, self._peer_requirements
        )

    @property
    def _depends_on_peers(self) -> bool:
        """Whether a peer's response could still make this node's requirements stricter."""
        is_given = self._given.tls and self._given.auth
        return (
            self._dependencies.has_real_peers and not is_given and self.requirements.auth == "off"
        )

    async def query_known_nodes(self) -> None:
        """Fetches the TLS and authentication requirements of the nodes named in the settings and
        the data directory. Raises ConfigurationError if this node cannot meet them.
        """
        members = (self._identity.members or {}).values()
        await self._query_peers((*self._settings.other_addresses, *self._identity.peers, *members))

    async def check_exposure(self, *, may_join: bool = True) -> str:
        """Raises ConfigurationError if other machines could use the node without a login, and its
        settings do not allow that.

        Only its cluster can tell that to a node that has a certificate but no data, and `may_join`.
        If no other node responds, returns a sentence that says so. Otherwise returns "".
        """
        settings = self._settings
        is_chosen = settings.allow_anonymous or self._given.auth
        if is_chosen or not self._dependencies.has_real_peers or await _is_local(settings.listen):
            return ""
        await self.query_known_nodes()
        if self.requirements.auth == "on":
            return ""
        if self._identity.cluster_id or self._peer_requirements:
            raise _exposure_error(settings, has_cluster=True)
        joins = may_join and (settings.join or settings.rejoin or settings.auto_join)
        if not (joins and settings.other_addresses and self._given.tls == "required"):
            raise _exposure_error(settings, has_cluster=False)
        failures = "; ".join(f"{at}: {why}" for at, why in sorted(self._failures.items()))
        return f"--auth is not given, and no node says whether logins are required ({failures})"

    async def settle_exposure(self) -> None:
        """Repeats `check_exposure` until its result is certain. `--auto-join` must have decided
        already whether the node founds its cluster."""
        joins = bool(self._settings.join) or self._settings.rejoin
        pauses = JoinPauses(self._dependencies.random)
        while doubt := await self.check_exposure(may_join=joins):
            await pauses.wait(doubt)

    async def query_new_peers(self, addresses: Iterable[str]) -> None:
        """Fetches the TLS and authentication requirements of a newly joined cluster, retrying until
        one node responds. Raises ConfigurationError if this node cannot meet them.
        """
        addresses = list(addresses)
        await self._query_peers(addresses)
        while self._depends_on_peers and not self._peer_requirements:
            await asyncio.sleep(_RETRY_S)
            await self._query_peers(addresses)

    def check_auth_is_known(self, host: Host) -> None:
        """Raises ConfigurationError if the data contain users but nothing says whether
        authentication was on.

        Release 0.2.0 did not record a node's requirements. If no peer responds either, the users in
        the data are the only hint. A node without certificates only logs a warning.
        """
        is_unknown = not self._identity.requirements.auth and not self._peer_requirements
        if not (is_unknown and self._depends_on_peers and not self._given.auth):
            return
        if not _has_users(host):
            return
        reason = (
            f"the data in {self._settings.data_dir} have users, an earlier release did not record"
            " whether they are required, and no other node answers"
        )
        if self._settings.tls_files is not None:
            raise ConfigurationError(f"{reason}: start once with --auth on or --auth off")
        _log.warning("anybody may read and write", reason=f"{reason}; no certificate is given")

    async def poll_peers(
        self,
        peers: Callable[[], Mapping[ReplicaId, str]],
        me: ReplicaId,
        fail: Callable[[BaseException], None],
    ) -> None:
        """Polls the current `peers` for their TLS and authentication requirements until all have
        responded. Calls `fail` with StricterPeer if a peer's are stricter than this node's.
        """
        silent = peers().keys() - {me}
        try:
            while self._depends_on_peers:
                addresses = [at for replica, at in peers().items() if replica in silent]
                if self._peer_requirements.keys() >= set(addresses):
                    return
                await asyncio.sleep(_RETRY_S)
                await self._query_peers(addresses)
                if self.requirements.auth == "on":
                    fail(StricterPeer("another node requires users"))
        except ConfigurationError as problem:
            fail(StricterPeer(str(problem)))

    async def _query_peers(self, addresses: Iterable[str]) -> None:
        """Fetches the TLS and authentication requirements of the nodes at `addresses` that have not
        responded yet. Raises ConfigurationError if this node cannot meet them.
        """
        known = {self._settings.advertised_address, *self._peer_requirements}
        if self._depends_on_peers:
            pending = sorted(set(addresses) - known)
            found = await asyncio.gather(*map(self._requirements_at, pending))
            self._peer_requirements |= {
                at: each for at, each in zip(pending, found, strict=True) if each
            }
        effective_requirements(self._given, self._identity.requirements, self._peer_requirements)

    async def _requirements_at(self, address: str) -> SecurityRequirements | None:
        """Returns the requirements of the node at `address`; None if no cluster member responds."""
        try:
            channel = self._dependencies.open_channel(address)
            status = await call_once(channel, STATUS, pb.StatusRequest(), _TIMEOUT_S)
        except CallFailed as error:
            self._failures[address] = error.details
            return SecurityRequirements(tls="required") if ENCRYPTED_ONLY in error.details else None
        cluster_id = self._identity.cluster_id
        if cluster_id and status.cluster_id not in ("", cluster_id):
            return None
        # A peer that does not say whether it requires users must not count as "off".
        is_known = status.auth or self._settings.tls_files is None
        return SecurityRequirements(status.tls, status.auth) if is_known else None


async def _is_local(listen: str) -> bool:
    """Returns whether the host in `listen` stands only for loopback addresses."""
    try:
        ips = await resolve_host(parse_address(listen)[0])
    except OSError, ValueError:
        return False  # the name may resolve by the time that the node binds it
    return all(ip_address(ip).is_loopback for ip in ips)


def _exposure_error(settings: NodeSettings, *, has_cluster: bool) -> ConfigurationError:
    """Returns the refusal of a node that would serve other machines without a login."""
    if has_cluster:  # one node with --auth on would lock out the cluster's clients
        secure = "Its cluster requires none so far: docs/operate/security.md turns logins on"
    elif settings.tls_files is None:
        secure = "Add --auth on, --tls-cert, --tls-key and --tls-ca (docs/operate/security.md)"
    else:
        secure = "Add --auth on --tls required (docs/operate/security.md)"
    return ConfigurationError(
        f"whoever reaches {settings.listen} could read and delete all data, because this node would"
        f" require no login. {secure}. To run without logins in a network that you trust, add"
        " --allow-anonymous, or set KVSTORE_ALLOW_ANONYMOUS=true"
    )


def _has_users(host: Host) -> bool:
    """Returns whether there are users in the applied state, or changes to users in the meta group's
    log. After a crash, they may be in the log only.
    """
    log = host.replicas[META_GROUP].log
    first, end = Index(host.meta.applied_index + 1), Index(log.last_index() + 1)
    unapplied = log.entries(first, end, 1 << 40) if first < end else ()
    return bool(host.meta.access.users) or any(is_access_change(each.data) for each in unapplied)
