"""The disk of a node: the data directory, and in it the commit log and the engine.

A starting node checks its engine read-only first, because RocksDB deletes the table files that its
MANIFEST does not name.
"""

import asyncio
import contextlib
import posixpath
from contextlib import ExitStack
from functools import partial
from typing import Final

import structlog

from kvstore.cluster.ids import NodeId
from kvstore.cluster.raft.config import RaftConfig
from kvstore.errors import CorruptionError, ResourceExhausted
from kvstore.server.commitlog.commit_log import CommitLog
from kvstore.server.commitlog.options import CommitLogOptions
from kvstore.server.control.disk_guard import DiskMeasurement
from kvstore.server.node.datadir.ballast import Ballast
from kvstore.server.node.datadir.data_directory import DataDirectory
from kvstore.server.node.datadir.directory_layout import ENGINE_FOLDER
from kvstore.server.node.datadir.identity import IDENTITY_NAME
from kvstore.server.node.dependencies import NodeDependencies
from kvstore.server.node.settings.memory import memory_plan
from kvstore.server.node.settings.settings import LOG_BATCH_BYTES_MAX, NodeSettings
from kvstore.server.replica.log.log_records import STICKY_KINDS
from kvstore.server.replica.log.times import TimedApply, TimedLog
from kvstore.server.replica.startup import ReplayedLogs, ReplicaFactory
from kvstore.server.storage.apply.applier import apply_batch
from kvstore.server.storage.apply.header_cache import HeaderCache
from kvstore.server.storage.engine.engine import Engine, TornManifest
from kvstore.server.storage.engine.rocks_manifest import TORN_COPY_NAME, cut_torn_tail
from kvstore.server.storage.state.position import load_position

_BALLAST_BYTES_MAX: Final = 8 << 20

_log = structlog.get_logger("kvstore.node")


class NodeStorage:
    """Opens a node's data directory, commit log and engine.

    Opening takes two steps, because the directory's identity decides what the node may do with the
    data: the constructor opens the directory, and `open` the rest.
    """

    def __init__(
        self, settings: NodeSettings, dependencies: NodeDependencies, cleanup: ExitStack
    ) -> None:
        """Opens the data directory. Registers everything that it opens with `cleanup`."""
        self._settings = settings
        self._dependencies = dependencies
        self._cleanup = cleanup
        directory = DataDirectory.open(
            str(settings.data_dir),
            NodeId(settings.node_id),
            dependencies.files,
            dependencies.process_id,
            dependencies.random,
        )
        self.directory: Final = cleanup.enter_context(contextlib.closing(directory))
        reserve = settings.disk_reserve_bytes
        self._ballast = Ballast(
            dependencies.files, directory.path, min(_BALLAST_BYTES_MAX, reserve // 16)
        )
        self._ballast.release()

    def open(self, raft: RaftConfig, *, must_exist: bool) -> None:
        """Opens the commit log and the engine. Raises CorruptionError if data are damaged, or are
        missing and `must_exist` is set."""
        dependencies, settings = self._dependencies, self._settings
        memory = memory_plan(settings)
        replayed = ReplayedLogs(memory.log_cache_bytes)
        options = CommitLogOptions(
            segment_bytes=settings.commit_log_segment_bytes,
            batch_bytes_max=LOG_BATCH_BYTES_MAX,
            disk_bytes_max=settings.commit_log_bytes_max or None,
            sticky_kinds=STICKY_KINDS,
            salt=dependencies.random.getrandbits(64),
        )
        self.log = CommitLog.open(
            dependencies.files,
            self.directory.log_folder,
            options,
            replayed.visit,
            must_exist=must_exist and not self.directory.is_log_pending,
        )
        self._cleanup.callback(self.log.close)
        self.directory.record_log_created()
        self.engine = self._open_engine(replayed)
        self._cleanup.callback(self.engine.close)
        self._ballast.restore()
        names = (IDENTITY_NAME, ENGINE_FOLDER, f"{ENGINE_FOLDER}/CURRENT")
        paths = (posixpath.join(self.directory.path, name) for name in names)
        self._permanent_files = [path for path in paths if dependencies.files.exists(path)]
        self._log_recovery_report()
        self.replica_factory = ReplicaFactory(
            config=raft,
            engine=self.engine,
            reader=self.log,
            replayed=replayed,
            random=dependencies.random,
            sessions_max=dependencies.sessions_max,
            unpacked_sessions=memory.unpacked_sessions,
        )
        monotonic_s = dependencies.clock.monotonic_s
        self.timed_log = TimedLog(self.log, monotonic_s)
        self.headers = HeaderCache(memory.header_cache_bytes)
        apply = partial(apply_batch, self.engine, headers=self.headers, avoids_disk=True)
        self.timed_apply = TimedApply(apply, monotonic_s)

    def _open_engine(self, replayed: ReplayedLogs) -> Engine:
        """Opens the engine, if the commit log has all the writes that the engine lacks.

        The check is read-only, because RocksDB deletes the table files that its MANIFEST does not
        name. A torn tail of the MANIFEST is dropped.
        """
        folder = self.directory.engine_folder
        with self._dependencies.read_engine(folder) as engine:
            for group in replayed.groups:
                applied = 0 if engine is None else load_position(engine, group).applied_index
                if applied < replayed.log_of(group).bounds.index:
                    raise CorruptionError(
                        f"the engine in {folder} is damaged: part of the engine's data is missing,"
                        f" and the commit log no longer has those entries of group {group}"
                    )
        with contextlib.suppress(TornManifest):
            return self._dependencies.open_engine(folder)
        bytes_cut = cut_torn_tail(folder)
        _log.warning(
            "torn end of the engine's MANIFEST cut: the commit log has all its writes",
            bytes_cut=bytes_cut,
            copy=posixpath.join(folder, TORN_COPY_NAME),
        )
        return self._dependencies.open_engine(folder)

    def _log_recovery_report(self) -> None:
        report = self.log.recovery
        _log.info("commit log read", segments=report.segments, records=report.records)
        if report.cut is not None:
            _log.warning(
                "torn end of the commit log cut: a write that was never acknowledged",
                file=report.cut.file,
                offset=report.cut.offset,
                bytes_cut=report.cut.bytes_cut,
            )

    def measure(self) -> DiskMeasurement:
        """Looks for deleted files, and measures the free space. Runs on the commit log's thread.

        If there is room, first creates the log's next segment and the ballast file, which reserves
        disk space for the node's next start.
        """
        if missing := self._missing_file():
            return DiskMeasurement(missing_file=missing)
        self.log.preallocate()
        files, path = self._dependencies.files, self.directory.path
        free = files.free_bytes(path)
        if not self._ballast.is_fully_reserved and free > self._settings.disk_reserve_bytes:
            self._ballast.restore()
            free = files.free_bytes(path)
        return DiskMeasurement(free, self.log.has_space, files.lacks_inodes(path))

    def _missing_file(self) -> str:
        """Returns a file that the next start needs and that is provably gone, or ""."""
        files = self._dependencies.files
        with contextlib.suppress(OSError):  # a check that fails proves nothing
            gone = (path for path in self._permanent_files if not files.exists(path))
            return next(gone, "") or self.log.missing_segment(files)
        return ""

    async def flush(self) -> None:
        """Flushes the engine, so that the next start has little to replay. Ignores a full disk."""
        try:
            with contextlib.suppress(ResourceExhausted):
                await asyncio.to_thread(self.engine.flush)
        except CorruptionError as problem:
            # The next start rebuilds the data from the peers.
            _log.critical("the node's data are damaged", reason=str(problem))
            self.directory.mark_damaged(str(problem))
