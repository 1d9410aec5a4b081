"""Asks the cluster for a replica id: once to join, and again if the data are lost or damaged."""

from collections.abc import Awaitable, Callable
from functools import partial
from random import Random
from typing import Final

import structlog

from kvstore.client.transport.channel import OpenChannel
from kvstore.cluster.errors import LAST_COPY
from kvstore.cluster.ids import NodeId
from kvstore.cluster.starting import Decision, Disk, Step, decide_start
from kvstore.codec.text import path_argument
from kvstore.errors import ConfigurationError
from kvstore.server.node.datadir.data_directory import DataDirectory
from kvstore.server.node.datadir.rebuilds import check_rebuilds
from kvstore.server.node.dependencies import NodeDependencies
from kvstore.server.node.joining.arrival import ArrivalCheck, Survey, own_facts
from kvstore.server.node.joining.callers import Calls
from kvstore.server.node.joining.cluster_checks import fetch_reports
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.service.admin.join_client import (
    AssignedIdentity,
    JoinPauses,
    JoinRequester,
    Origin,
)
from kvstore.server.service.admin.joining import JoiningNode, join_requester
from kvstore.server.service.admin.rejoin import RejoinQuery, rejoin_requester

REJOINING_STEPS: Final = (Step.REJOIN, Step.WAIT)
"""The first steps of a node whose data are damaged or lost."""
_NO_ORIGIN: Final = Origin()

_log: Final = structlog.get_logger("kvstore.node")


def first_step(
    settings: NodeSettings, directory: DataDirectory, decision: Decision | None = None
) -> Step:
    """Returns what the node does with its open `directory`.

    `decision` is the one that `--auto-join` has made for an empty directory, if any.
    """
    if directory.damage is not None:
        disk = Disk.DAMAGED
    elif directory.cluster_id is not None:
        disk = Disk.HAS_DATA
    elif decision is not None:
        return decision.step
    else:
        # `--auto-join` decides for every directory that has no commit log.
        disk = Disk.LOG_ONLY if settings.auto_join else Disk.EMPTY
    return decide_start(own_facts(settings, disk)).step


async def join_if_needed(
    step: Step,
    settings: NodeSettings,
    directory: DataDirectory,
    dependencies: NodeDependencies,
    calls: Calls | None = None,
) -> None:
    """Waits for the cluster to assign a replica id, if the node's first `step` needs one.

    `calls` gets the calls of members to this node meanwhile. Raises
    ConfigurationError if the cluster refuses.
    """
    if step is Step.JOIN:
        await _join(settings, directory, dependencies)
    elif step in REJOINING_STEPS:
        await _rejoin(settings, directory, dependencies, calls or Calls())
    elif settings.rejoin:
        _log.info("rejoin is ignored: this node has its data")
    elif settings.join and not settings.auto_join:
        await _check_same_cluster(settings, directory, dependencies.open_channel)


async def _join(
    settings: NodeSettings, directory: DataDirectory, dependencies: NodeDependencies
) -> None:
    """Asks the cluster to admit this new node. Raises ConfigurationError if the cluster refuses."""
    if not settings.other_addresses:
        raise ConfigurationError(
            f"join names only {settings.advertised_address}, this node's own address: name a node"
            " of the cluster"
        )
    requester = empty_node_requester(Step.JOIN, settings, directory.incarnation, dependencies)
    admission = await requester.request_until_decided(settings.other_addresses, dependencies.random)
    _begin_incarnation(directory, admission)
    _log.info("joined the cluster", cluster=admission.cluster_id, replica=admission.replica)


def empty_node_requester(
    step: Step,
    settings: NodeSettings,
    incarnation: int,
    dependencies: NodeDependencies,
    origin: Origin = _NO_ORIGIN,
) -> JoinRequester:
    """Returns the sender of the request with which the node joins or rejoins, as `step` says, with
    empty data whose id is `incarnation`."""
    node_id, open_channel = NodeId(settings.node_id), dependencies.open_channel
    if step is Step.REJOIN:
        query = RejoinQuery(node_id, None, 0, incarnation, dependencies.level)
        return rejoin_requester(query, open_channel, origin)
    place = settings.advertised_address, settings.zone, settings.weight
    return join_requester(JoiningNode(node_id, incarnation, *place), open_channel, origin)


async def _check_same_cluster(
    settings: NodeSettings, directory: DataDirectory, open_channel: OpenChannel
) -> None:
    """Raises ConfigurationError if a node in the settings belongs to a different cluster.

    Nodes of this node's own cluster are exempt: such a node has itself started on the wrong data,
    and must not keep a healthy majority from starting.
    """
    own = {*(directory.members or {}).values(), *directory.peers}
    addresses = [address for address in settings.other_addresses if address not in own]
    for address, report in (await fetch_reports(open_channel, addresses)).items():
        if report.cluster_id != directory.cluster_id:
            raise ConfigurationError(
                f"the data directory {settings.data_dir} belongs to cluster {directory.cluster_id},"
                f" and {address} to cluster {report.cluster_id}: name an empty directory to"
                " join that one"
            )


async def _rejoin(
    settings: NodeSettings,
    directory: DataDirectory,
    dependencies: NodeDependencies,
    calls: Calls,
) -> None:
    """Gets a new replica id for a node whose data are damaged or lost, and sets any data aside.

    Raises ConfigurationError if the limit of rebuilds is reached, or the cluster refuses.
    """
    damage, replica = directory.damage, directory.replica_id
    if damage is not None:
        check_rebuilds(directory, settings.rebuilds_max)
        _log.critical(
            "this node's data are damaged and will not be used: it asks the cluster for a new"
            " replica id, and gets its data from the others",
            damage=damage.reason,
            replica=replica,
        )
    try:
        step, admission = await _request_place(settings, directory, dependencies, calls)
    except ConfigurationError as refusal:
        reason = "its data are lost" if damage is None else damage.reason
        raise ConfigurationError(
            f"node {settings.node_id} cannot use the data in {settings.data_dir} ({reason}), and"
            f" {refusal}. Look closer with `kvstore inspect {path_argument(settings.data_dir)}`"
        ) from None
    _begin_incarnation(directory, admission)
    log = _log.bind(cluster=admission.cluster_id, replica=admission.replica)
    if step is Step.JOIN:
        log.info("joined the cluster")
    else:
        log.warning("a new incarnation begins", in_place_of=replica, rebuilds=directory.rebuilds)


async def _request_place(
    settings: NodeSettings,
    directory: DataDirectory,
    dependencies: NodeDependencies,
    calls: Calls,
) -> tuple[Step, AssignedIdentity]:
    """Asks for a new replica id until the cluster decides. Returns whether the node has joined or
    rejoined, and its identity."""
    known = dict.fromkeys((*settings.other_addresses, *directory.peers))
    endpoints = [address for address in known if address != settings.advertised_address]
    if not endpoints:
        raise ConfigurationError(
            f"it knows no other node that could have its data: what is here {LAST_COPY}."
            " If the cluster has other nodes, name one with --join in place of --initial-nodes"
        )
    damage, replica = directory.damage, directory.replica_id
    incarnation = directory.incarnation if damage is None else damage.next_incarnation
    origin = Origin(directory.cluster_id, directory.lineage)
    if replica is not None:
        old, level = directory.incarnation, dependencies.level
        query = RejoinQuery(directory.node_id, replica, old, incarnation, level)
        requester = rejoin_requester(query, dependencies.open_channel, origin)
        return Step.REJOIN, await requester.request_until_decided(endpoints, dependencies.random)
    facts = own_facts(settings, Disk.EMPTY if damage is None else Disk.DAMAGED_WITHOUT_ID)
    return await _arrive(
        partial(ArrivalCheck(facts, dependencies.open_channel, calls).survey, endpoints),
        lambda step: empty_node_requester(step, settings, incarnation, dependencies, origin),
        dependencies.random,
    )


async def _arrive(
    survey: Callable[[], Awaitable[Survey]],
    requester_for: Callable[[Step], JoinRequester],
    random: Random,
) -> tuple[Step, AssignedIdentity]:
    """Looks at the cluster, decides and asks, until a node that cannot prove who it is has been
    admitted. Raises ConfigurationError if it must exit."""
    pauses = JoinPauses(random)
    while True:
        found = await survey()
        decision = decide_start(found.facts)
        if decision.step is Step.EXIT:
            raise ConfigurationError(decision.reason)
        if decision.step is Step.WAIT:
            await pauses.wait(
                f"{decision.reason} ({found.details})" if found.details else decision.reason
            )
            continue
        try:
            result = await requester_for(decision.step).request(found.members, random)
        except ConfigurationError:
            # The refusal may only show that the cluster has changed since the survey.
            if decide_start((await survey()).facts).step is decision.step:
                raise
            continue
        if isinstance(result, AssignedIdentity):
            return decision.step, result
        await pauses.wait(result)


def _begin_incarnation(directory: DataDirectory, admission: AssignedIdentity) -> None:
    directory.begin_incarnation(
        admission.cluster_id, admission.replica, admission.members, admission.level
    )
