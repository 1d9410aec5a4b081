"""A node as a process: the real clock, disk and network, the event loop, signals and exit codes."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack, contextmanager
from functools import partial
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Any, Final, Literal

import structlog

from kvstore.client.transport.channel import DirectChannel
from kvstore.errors import CorruptionError, KVStoreError
from kvstore.net.http2.traffic import TRAFFIC
from kvstore.parsing.misspelt import unknown_variables
from kvstore.security.expiry import CertificateExpiry
from kvstore.security.login import NO_LOGIN, Login
from kvstore.security.tls import TlsCredentials
from kvstore.server.metrics.endpoint import MonitoringEndpoint
from kvstore.server.node.datadir.hidden_volume import check_for_hidden_volume
from kvstore.server.node.datadir.privacy import make_private
from kvstore.server.node.dependencies import NodeDependencies
from kvstore.server.node.inheritance import SecurityInheritance
from kvstore.server.node.lifecycle import (
    PLANNED_RESTARTS,
    RESTARTS_IN_PROCESS,
    exit_error,
    start_node,
)
from kvstore.server.node.logs import configure_logging
from kvstore.server.node.node import Node
from kvstore.server.node.settings.memory import fit_memory, memory_plan
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.settings.settings_fields import MEMORY_BYTES_DEFAULT
from kvstore.server.node.systemd import SystemdNotifier
from kvstore.server.replica.disk.prefetch import READER_THREADS
from kvstore.server.service.auth import audit
from kvstore.server.service.catch_up import STARTING, watch_catch_up
from kvstore.server.service.peer.peer_transport import PEERS_BYTES_DEFAULT, PeerTransport
from kvstore.server.service.server import REQUESTS_BYTES_MAX, NodeServer
from kvstore.server.storage.engine.engine import PAGE_S_MAX, Engine
from kvstore.system.cgroup import memory_limit_bytes
from kvstore.system.collector import limit_gc_pauses, tune_for_serving
from kvstore.system.environment import Clock
from kvstore.system.machine import machine_id, new_event_loop
from kvstore.system.memory import GROWTH_BYTES_MAX, releasing_memory
from kvstore.system.real import SystemClock, SystemFileSystem, ThreadWorker

if TYPE_CHECKING:
    from kvstore.server.node.certificate_watch import CertificateMonitor
    from kvstore.server.node.spans import OtelSpanExporter

EXIT_STOPPED: Final = 0
EXIT_FAILED: Final = 70
"""The node exited on its own: a disk failed, data are damaged or an invariant broke."""

_CLOCK: Final = SystemClock()
_log = structlog.get_logger("kvstore.node")


# `check` must work without rocksdict, so these two import the engine only when a node needs it.
def _open_rocks_engine(path: str, **options: Any) -> Engine:
    from kvstore.server.storage.engine.rocks_engine import RocksEngine  # noqa: PLC0415

    return RocksEngine(path, **options)


def _read_own_engine(path: str) -> AbstractContextManager[Engine | None]:
    from kvstore.server.storage.engine.read_only import read_own_engine  # noqa: PLC0415

    return read_own_engine(path)


def real_dependencies(
    loop: asyncio.AbstractEventLoop,
    clock: Clock,
    peer_routes: Mapping[str, str],
    tls: TlsCredentials | None = None,
    warnings: Callable[[], Sequence[str]] = tuple,
    spans: OtelSpanExporter | None = None,
    certificate_expiries: Callable[[], Mapping[str, CertificateExpiry]] = dict,
    open_engine: Callable[[str], Engine] = _open_rocks_engine,
    requests_bytes: int = REQUESTS_BYTES_MAX,
    peers_bytes: int = PEERS_BYTES_DEFAULT,
) -> NodeDependencies:
    """Returns the real clock, disk and network for a node on `loop`.

    `peer_routes` maps a node's address to the address to dial instead. Without `tls`,
    connections are not encrypted.
    """
    servers: list[NodeServer] = []

    def bind(listen: str) -> NodeServer:
        servers.append(NodeServer(listen, tls, requests_bytes))
        return servers[-1]

    def open_channel(address: str, login: Login = NO_LOGIN) -> DirectChannel:
        return DirectChannel(peer_routes.get(address, address), tls, login)

    return NodeDependencies(
        clock=clock,
        files=SystemFileSystem(),
        random=Random(SystemRandom().getrandbits(256)),
        process_id=os.getpid(),
        bind=bind,
        open_engine=open_engine,
        read_engine=_read_own_engine,
        start_log_worker=lambda: ThreadWorker(loop, name="kvstore-log"),
        start_flush_worker=lambda: ThreadWorker(loop, name="kvstore-flush"),
        start_watermark_worker=lambda: ThreadWorker(loop, name="kvstore-watermarks"),
        start_readers=lambda: ThreadWorker(loop, name="kvstore-read", threads_max=READER_THREADS),
        open_peer_links=partial(
            PeerTransport, peer_routes=peer_routes, tls=tls, memory_bytes=peers_bytes
        ),
        open_channel=open_channel,
        open_channel_for=lambda login: partial(open_channel, login=login),
        call_soon=loop.call_soon,
        warnings=lambda: [*warnings(), *(each for server in servers for each in server.warnings())],
        spans=spans,
        has_real_peers=True,
        traffic=TRAFFIC.totals,
        cpu_s=time.thread_time,
        machine=machine_id(),
        certificate_expiries=certificate_expiries,
    )


async def serve(
    settings: NodeSettings,
    clock: Clock,
    certificates: CertificateMonitor | None = None,
    spans: OtelSpanExporter | None = None,
    new_engine: Callable[..., Engine] = _open_rocks_engine,
) -> int:
    """Runs a node until SIGTERM, SIGINT or a fatal error, and returns the exit code.

    Without `certificates`, connections are not encrypted. Without `spans`, tracing is off.
    """
    warnings = _warnings(settings, certificates)
    loop = asyncio.get_running_loop()
    stop_requested = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop_requested.set)
    loop.add_signal_handler(signal.SIGHUP, _reload, certificates)
    stop_task = loop.create_task(stop_requested.wait())
    settings = fit_memory(settings, memory_limit_bytes())
    memory = memory_plan(settings)
    open_engine = partial(
        new_engine,
        reserve_bytes=settings.disk_reserve_bytes,
        page_s_max=PAGE_S_MAX,
        block_cache_bytes=memory.block_cache_bytes,
        memtables_bytes=memory.memtables_bytes,
    )
    dependencies = partial(
        real_dependencies,
        loop,
        clock,
        settings.peer_routes,
        warnings=warnings,
        spans=spans,
        open_engine=open_engine,
        requests_bytes=memory.requests_bytes,
        peers_bytes=memory.peers_bytes,
    )
    async with AsyncExitStack() as cleanup:
        cleanup.callback(stop_task.cancel)
        budget_bytes = settings.memory_bytes or MEMORY_BYTES_DEFAULT
        cleanup.enter_context(releasing_memory(min(GROWTH_BYTES_MAX, budget_bytes // 8)))
        if certificates is not None:
            dependencies = partial(
                dependencies,
                certificates.credentials,
                certificate_expiries=certificates.expiries,
            )
            cleanup.callback(loop.create_task(certificates.run()).cancel)
        endpoint = None
        if settings.metrics_listen:
            endpoint = await cleanup.enter_async_context(
                MonitoringEndpoint(settings.metrics_listen)
            )
        while True:
            code = await _run_node_once(settings, dependencies(), stop_task, endpoint)
            if code is not None:
                return code


def _warnings(
    settings: NodeSettings, certificates: CertificateMonitor | None
) -> Callable[[], Sequence[str]]:
    """Returns the source of the process's warnings, for the status.

    Raises ConfigurationError if the node would start empty on a volume that hides the user's.
    """
    lasting = []
    if reason := check_for_hidden_volume(settings.data_dir):
        _log.error("the data will be lost with this container", reason=reason)
        lasting.append(reason)
    return lambda: [*lasting, *(certificates.warnings() if certificates else ())]


def _reload(certificates: CertificateMonitor | None) -> None:
    """Handles SIGHUP, which tools for certificates and logs send to mean "reload"."""
    _log.info("SIGHUP reloads only certificates: other settings need a restart")
    if certificates is not None:
        certificates.check_files()


async def _run_node_once(
    settings: NodeSettings,
    dependencies: NodeDependencies,
    stop_requested: asyncio.Task[Literal[True]],
    endpoint: MonitoringEndpoint | None,
) -> int | None:
    """Runs the node until `stop_requested` completes, and returns the exit code.

    Returns None after a failure that a restart in this process mends. Raises the
    errors of a failed start, and those of `exit_error`.
    """
    starting = asyncio.ensure_future(start_node(settings, dependencies))
    await asyncio.wait((stop_requested, starting), return_when=asyncio.FIRST_COMPLETED)
    if not starting.done():
        # The start may be waiting for the cluster to admit the node.
        starting.cancel()
        await asyncio.wait((starting,))
        return EXIT_STOPPED
    try:
        node = starting.result()
    except CorruptionError as problem:
        _log.critical("the node's data are damaged", reason=str(problem))
        return None
    if changed := make_private(settings.data_dir):
        _log.info("the data directory is closed to other users from now on", files=changed)
    _log.info(
        "serving", node=settings.node_id, listen=settings.listen, memory_bytes=settings.memory_bytes
    )
    tune_for_serving()
    notifier = SystemdNotifier(os.environ.get("NOTIFY_SOCKET", ""))
    gc_task = asyncio.create_task(limit_gc_pauses(node.metric_sources.connections))
    try:
        with _report_readiness(node, dependencies, endpoint, notifier):
            await asyncio.wait((stop_requested, node.failed), return_when=asyncio.FIRST_COMPLETED)
    finally:
        gc_task.cancel()
    if node.failed.done():
        failure = node.failed.result()
        if isinstance(failure, PLANNED_RESTARTS):
            _log.warning("the node starts again", reason=str(failure))
        else:
            is_bug = not (
                isinstance(failure, (KVStoreError, OSError)) or exit_error(failure, settings)
            )
            _log.critical("the node stops itself", reason=str(failure), exc_info=is_bug and failure)
        await node.abandon()
        if isinstance(failure, RESTARTS_IN_PROCESS):
            return None
        if error := exit_error(failure, settings):
            raise error
        return EXIT_FAILED
    _log.info("stopping", node=settings.node_id)
    notifier.report_stopping()
    await node.stop()
    _log.info("stopped", node=settings.node_id)
    return EXIT_STOPPED


@contextmanager
def _report_readiness(
    node: Node,
    dependencies: NodeDependencies,
    endpoint: MonitoringEndpoint | None,
    notifier: SystemdNotifier,
) -> Iterator[None]:
    """Reports whether `node` has caught up, on the monitoring `endpoint` and to systemd, for the
    duration of the `with` block. Either may be absent.
    """

    def report(lag_reason: str) -> None:
        notifier.report(lag_reason)
        if endpoint is not None:
            endpoint.lag_reason = lag_reason

    with ExitStack() as cleanup:
        if endpoint is not None:
            endpoint.node, endpoint.lag_reason = node.metric_sources, STARTING
            cleanup.callback(setattr, endpoint, "node", None)
        if endpoint is not None or notifier.is_enabled:
            watch = watch_catch_up(node.metric_sources.this_node, dependencies.open_channel, report)
            cleanup.callback(asyncio.create_task(watch).cancel)
        yield


def run(
    settings: NodeSettings,
    clock: Clock = _CLOCK,
    new_loop: Callable[[], asyncio.AbstractEventLoop] = new_event_loop,
    new_engine: Callable[..., Engine] = _open_rocks_engine,
    overrides: Sequence[str] = (),
) -> int:
    """Runs a node in its own event loop, and returns the exit code.

    `overrides` describes the values of the settings file that are ignored, for the log.

    Raises ConfigurationError if the node needs an operator, and Unavailable if a later start may
    succeed. Logs other operational errors.
    """
    os.umask(0o077)  # RocksDB keeps creating files, world-readable by default
    _start_logging(settings)
    for reason in overrides:
        _log.warning("a setting in the file is ignored", reason=reason)
    spans = _open_span_exporter(settings, clock)
    try:
        certificates = _open_certificate_monitor(settings)
        with asyncio.Runner(loop_factory=new_loop) as runner:
            return runner.run(serve(settings, clock, certificates, spans, new_engine))
    except (KVStoreError, OSError) as problem:
        if error := exit_error(problem, settings):
            raise error from None
        _log.critical("the node cannot start", reason=str(problem))
        return EXIT_FAILED
    finally:
        audit.flush_all_refusals()
        if spans is not None:
            spans.close()


def check(settings: NodeSettings) -> None:
    """Checks tracing, certificates and logins as `run` does, but writes nothing and binds no port.

    Raises ConfigurationError if a node could not start with them.
    """
    _start_logging(settings)
    certificates = _open_certificate_monitor(settings)
    if spans := _open_span_exporter(settings, _CLOCK):
        spans.close()
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        tls = None if certificates is None else certificates.credentials
        dependencies = real_dependencies(runner.get_loop(), _CLOCK, settings.peer_routes, tls)
        if doubt := runner.run(SecurityInheritance(settings, dependencies).check_exposure()):
            _log.warning("the node may still refuse to start", reason=doubt)


def _start_logging(settings: NodeSettings) -> None:
    """Configures the log, and warns of environment variables that look like misspelt settings."""
    configure_logging(settings.log_level, as_json=settings.log_json)
    for reason in unknown_variables(os.environ, NodeSettings.model_fields):
        _log.warning("a variable is not known", reason=reason)


def _open_span_exporter(settings: NodeSettings, clock: Clock) -> OtelSpanExporter | None:
    """Returns the span exporter, or None if tracing is off. Raises ConfigurationError."""
    if settings.traces == "off":
        return None
    from kvstore.server.node.spans import open_span_exporter  # noqa: PLC0415 - an extra

    return open_span_exporter(settings.node_id, clock.monotonic_s)


def _open_certificate_monitor(settings: NodeSettings) -> CertificateMonitor | None:
    """Loads the node's certificates and returns their monitor, or None without TLS.

    Raises ConfigurationError if the files are not usable.
    """
    files = settings.tls_files
    if files is None:
        return None
    from kvstore.server.node.certificate_watch import CertificateMonitor  # noqa: PLC0415 - loads much

    return CertificateMonitor(files, settings.tls_version_min, settings.node_id)
