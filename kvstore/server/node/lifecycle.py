"""Starts a node, and decides what follows when it cannot start or continue."""

from typing import Final

from kvstore.cluster.errors import CommittedEntriesDiffer
from kvstore.errors import (
    CannotStartYet,
    ConfigurationError,
    CorruptionError,
    IncarnationEnded,
    KVStoreError,
    ResourceExhausted,
    Unavailable,
)
from kvstore.server.node.datadir.directory_layout import unusable_directory_error
from kvstore.server.node.dependencies import NodeDependencies
from kvstore.server.node.inheritance import SecurityInheritance, StricterPeer
from kvstore.server.node.joining.auto_join import resolve_auto_join
from kvstore.server.node.joining.cluster_checks import check_listed_cluster
from kvstore.server.node.local_member import ReplicaReplaced
from kvstore.server.node.node import Node, OtherFounders
from kvstore.server.node.own_address import with_advertised_address
from kvstore.server.node.recovery.service import NodeFrozen
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.storage.engine.engine import EngineStopped
from kvstore.system.file_errors import FileErrorKind, classify_error

PLANNED_RESTARTS: Final = (StricterPeer, NodeFrozen, OtherFounders, CommittedEntriesDiffer)
RESTARTS_IN_PROCESS: Final = (CorruptionError, EngineStopped, *PLANNED_RESTARTS)
"""The failures after which the node starts again at once, without exiting."""
_WRONG_PATHS: Final = (PermissionError, NotADirectoryError, IsADirectoryError)


async def start_node(settings: NodeSettings, dependencies: NodeDependencies) -> Node:
    """Starts a node, after deciding whether it founds, joins or rejoins its cluster, and confirms
    its address."""
    # This comes first, because --auto-join may wait for other nodes, or set the data aside.
    await SecurityInheritance(settings, dependencies).check_exposure()
    await check_listed_cluster(settings, dependencies.files, dependencies.open_channel)
    settings, decision = await resolve_auto_join(settings, dependencies)
    settings = await with_advertised_address(settings)
    node = await Node.start(settings, dependencies, decision)
    try:
        await node.confirm_address()
    except BaseException:
        await node.abandon()
        raise
    return node


def exit_error(problem: BaseException, settings: NodeSettings) -> KVStoreError | None:
    """Returns the error with which the process exits after `problem`, and so its exit code.

    | error | code | cause |
    | --- | --- | --- |
    | ConfigurationError | 2 | only an operator can remove it, and the message says how |
    | Unavailable | 3 | time may heal it, so a supervisor should restart the node |
    | None | 70 | a failing disk, or a bug |
    """
    folder = settings.data_dir
    if isinstance(problem, OSError) and (
        isinstance(problem, _WRONG_PATHS) or classify_error(problem) is not FileErrorKind.DAMAGE
    ):
        problem = unusable_directory_error(str(folder), problem)
    match problem:
        case CannotStartYet() | ResourceExhausted() | Unavailable():
            return Unavailable(str(problem))
        case ReplicaReplaced() if settings.auto_join:
            stays_out = settings.rejoin and not settings.join_again
            unless = ", unless the node was removed" if stays_out else ""
            return Unavailable(f"{problem}. With --auto-join, the next start does that{unless}")
        case ConfigurationError() | IncarnationEnded():
            return ConfigurationError(str(problem))
    return None
