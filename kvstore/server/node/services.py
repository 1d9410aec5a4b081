"""Builds the gRPC services of a node, and the internal clients and planner that they use."""

from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Final

from kvstore import AsyncClient
from kvstore.client.base import switch_off_usage_checks
from kvstore.client.dispatch.core import ENDPOINTS_MAX
from kvstore.client.transport.channel import OpenChannel
from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.partition.planner_state import PlannerSettings
from kvstore.security.login import Login, forwarding_login
from kvstore.server.control.intent_resolver import IntentResolver
from kvstore.server.control.rebalancer import Rebalancer
from kvstore.server.metrics.calls import MetricsCalls
from kvstore.server.metrics.sources import MetricSources
from kvstore.server.node.datadir.data_directory import DataDirectory
from kvstore.server.node.dependencies import NodeDependencies
from kvstore.server.node.own_address import local_address
from kvstore.server.node.peers import Peers
from kvstore.server.node.recovery.copies import CopyAges, CopyReader
from kvstore.server.node.recovery.logged_meta import LoggedMetaState
from kvstore.server.node.recovery.service import NodeFrozen, RecoveryService
from kvstore.server.node.restarted_meta import RestartedMeta
from kvstore.server.node.settings.memory import memory_plan
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.service.admin.access_service import AccessService
from kvstore.server.service.admin.admin_service import AdminService
from kvstore.server.service.admin.backup_service import BackupService
from kvstore.server.service.admin.configure_service import ConfigureService
from kvstore.server.service.admin.joining import JoinService
from kvstore.server.service.admin.move_ends import MoveEndReporter
from kvstore.server.service.admin.reports import StatusReports
from kvstore.server.service.admin.reshaping import ReshapeService
from kvstore.server.service.admin.revision_service import RevisionService
from kvstore.server.service.auth.interceptor import AuthInterceptor
from kvstore.server.service.auth.user_clients import UserClients
from kvstore.server.service.kv.kv_service import KVService
from kvstore.server.service.kv.snapshots import SnapshotCalls
from kvstore.server.service.relay import RelayService
from kvstore.server.service.rpc.handlers import Methods


class Services:
    """The gRPC services of a node, wired to its host and guarded by the auth interceptor."""

    def __init__(
        self,
        settings: NodeSettings,
        dependencies: NodeDependencies,
        sources: MetricSources,
        peers: Peers,
        directory: DataDirectory,
        cleanup: AsyncExitStack,
    ) -> None:
        """Builds the services, and registers everything that needs closing with `cleanup`."""
        self._settings = settings
        self._dependencies = dependencies
        self._open_channel = self._with_local_address(dependencies.open_channel)
        self._this_node = this_node = sources.this_node
        self._sources = sources
        self._peers = peers
        self._cleanup = cleanup
        host = this_node.host
        anonymous = self._client_for(forwarding_login(""))
        user_clients = UserClients(anonymous, self._client_for)
        cleanup.push_async_callback(user_clients.close)
        is_auth_on = settings.auth == "on"
        own = anonymous
        if is_auth_on:  # the node resolves abandoned transactions under its own identity
            own = self._new_client(self._open_channel)
            cleanup.push_async_callback(own.aclose)
        self.intent_resolver: Final = IntentResolver(
            host, own, settings.tick_ms, lambda: this_node.overload.delay_ms
        )
        cleanup.push_async_callback(self.intent_resolver.close)
        backups = BackupService(this_node)
        cleanup.callback(backups.close)
        memory = memory_plan(settings)
        host.parts.feeds.limit_memory(memory.feeds_bytes)
        self.kv_service: Final = KVService(
            this_node,
            user_clients.for_caller,
            settings.tick_ms,
            memory.responses_bytes,
            memory.read_ahead_bytes,
        )
        self.auth_interceptor: Final = AuthInterceptor(
            RestartedMeta(host),
            dependencies.clock.monotonic_s,
            host.parts.follower_reads.has_map_as_of,
            is_on=is_auth_on,
        )
        self.copy_ages: Final = CopyAges(host, dependencies.clock.monotonic_s)
        snapshots = SnapshotCalls(
            this_node, self.intent_resolver, dependencies.random, user_clients.for_caller
        )
        methods = [
            self.kv_service.handler(snapshots),
            self._build_admin_service(),
            backups.handler(),
            peers.service(host.on_peer_connected, host.receive, host.on_arriving).handler(),
        ]
        if dependencies.has_real_peers and settings.relay == "on":
            relay = RelayService(
                settings.node_id, lambda: host.meta.map, self._is_silent, settings.peer_routes
            )
            methods.append(relay.handler())
        guarded = [*map(self.auth_interceptor.wrap_methods, methods)]
        guarded.append(self._build_recovery_service(directory, is_auth_on=is_auth_on))
        self.methods: Final = [self._with_node_id(each) for each in guarded]
        """The handlers of all services, for the server."""

    def _with_node_id(self, methods: Methods) -> Methods:
        """Tags `methods` with this node's ids, so that RPCs meant for another node are refused."""
        node_id, this_node = self._settings.node_id, self._this_node
        return {
            path: replace(each, node_id=node_id, cluster_id=lambda: this_node.cluster_id)
            for path, each in methods.items()
        }

    def _build_recovery_service(self, directory: DataDirectory, *, is_auth_on: bool) -> Methods:
        """Builds the service of `kvstore recover`, and returns its handlers with their guard."""
        host, dependencies = self._this_node.host, self._dependencies
        copies = CopyReader(host.replicas, dependencies.random, host.parts.downtimes.estimate_ms)
        self._cleanup.callback(copies.close)
        recovery = RecoveryService(
            directory,
            dependencies,
            self._settings.advertised_address,
            LoggedMetaState(host.meta, host.replicas[META_GROUP].log),
            host.replicas,
            lambda _mark: host.fail(NodeFrozen("`kvstore recover` has frozen it")),
            self._peers.addresses,
            self.copy_ages.age_s,
        )
        interceptor = recovery.interceptor(dependencies.clock.monotonic_s, is_on=is_auth_on)
        return interceptor.wrap_methods(recovery.handler(copies))

    def _build_admin_service(self) -> Methods:
        """Builds the admin service and the planner behind it, and returns its handlers."""
        settings, this_node, open_channel = self._settings, self._this_node, self._open_channel
        admin = AdminService(
            this_node,
            open_channel,
            settings.tick_ms / 1000,
            self._sources.engine.approximate_bytes,
            self._channel_opener_for,
        )
        reports = StatusReports(this_node, admin.own_status, open_channel)
        self._cleanup.push_async_callback(reports.close)
        planner = PlannerSettings(settings.replace_after, settings.disk_reserve_bytes)
        self.planning = Rebalancer(this_node.host, reports, planner, 1000 / settings.tick_ms)
        reshaping = ReshapeService(this_node, admin.meta_calls, self.planning, reports)
        admin.set_shape_source(reshaping.shape)
        admin.set_hot_partitions_source(reports.hot_partitions)
        self.move_ends = MoveEndReporter(admin.meta_calls)
        self._cleanup.push_async_callback(self.move_ends.close)
        joining = JoinService(this_node, admin.meta_calls, self._peers.handshakes)
        access = AccessService(this_node, admin.meta_calls)
        revisions = RevisionService(this_node, self._dependencies.clock.wall_ms)
        metrics = MetricsCalls(self._sources)
        configure = ConfigureService(this_node, admin.meta_calls)
        return admin.handler(
            joining, reshaping, configure, self.move_ends, access, revisions, metrics
        )

    # The node's own clients

    def _channel_opener_for(self, login: Login) -> OpenChannel:
        """Returns a function that opens channels to forward calls with `login`."""
        open_for = self._dependencies.open_channel_for
        return self._open_channel if open_for is None else self._with_local_address(open_for(login))

    def _with_local_address(self, open_channel: OpenChannel) -> OpenChannel:
        """Wraps `open_channel` so that calls to this node use its local address."""
        advertised, local = self._settings.advertised_address, local_address(self._settings)
        return lambda address: open_channel(local if address == advertised else address)

    def _client_for(self, login: Login) -> AsyncClient:
        """Returns a client that forwards calls with `login`."""
        return self._new_client(self._channel_opener_for(login))

    def _new_client(self, open_channel: OpenChannel) -> AsyncClient:
        settings, cluster_map = self._settings, self._this_node.host.meta.map
        # The settings may name nodes of another cluster, or of another part after a recovery.
        others = () if cluster_map else settings.other_addresses
        addresses = dict.fromkeys([settings.advertised_address, *others])
        client = AsyncClient(
            list(addresses)[:ENDPOINTS_MAX],
            random=self._dependencies.random,
            suspects=self._is_silent,
            open_channel=open_channel,
        )
        switch_off_usage_checks(client)  # the callers would not see the warnings
        return client

    def _is_silent(self, address: str) -> bool:
        """Returns whether the peer at `address` has gone silent, so that writes are not forwarded
        to it.

        A forwarded write would have an unknown outcome, whereas a write kept here can be refused as
        definitely not applied.
        """
        peer = self._peers.record_forwarded_call(address)
        return peer is not None and self._this_node.host.admission.is_silent(peer)
