"""The commands `nodes` and `rebalance`: how partitions are spread over nodes, and which are
moving."""

from __future__ import annotations

import asyncio
from argparse import Namespace
from typing import TYPE_CHECKING

from kvstore.cli.exits import ExitCode
from kvstore.cli.options import DEFAULT_TIMEOUT_S, Options, Output, as_record, write_rows
from kvstore.cli.parser import Parser
from kvstore.cli.printing import reporting_change, say, write_json, write_line
from kvstore.cluster.errors import NO_MAJORITY_ADVICE
from kvstore.errors import Unavailable

if TYPE_CHECKING:
    from kvstore.client import AsyncClient, ClusterStatus, NodeStatus
    from kvstore.client.admin.reshaping import ShapeChange
    from kvstore.client.admin.status import NodeShape, Shape

_COLUMNS = ("node", "state", "zone", "partitions", "coming", "leaders", "data MiB", "waits for")
_POLL_S = 0.25
_OVERLOAD_ADVICE = "the nodes may be overloaded or electing a leader; try a longer --timeout"


def add_nodes(parser: Parser) -> None:
    """List the nodes of the cluster, and what each one holds.

    A node is active, or joining until it holds a whole partition, or draining, or silent if it does
    not answer.

      partitions  that it holds
      coming      partitions whose data it is still receiving
      leaders     partitions that it leads
      waits for   what blocks a move to or from it

    examples:
      kvstore nodes
      kvstore nodes --output table
      kvstore nodes --output json | jq -r '.nodes[] | select(.state == "silent") | .node'
    """
    parser.set_defaults(run=_nodes)


def _nodes(options: Options, _typed: Namespace) -> None:
    found = _status_with_shape(options)
    shape = shape_of(found)
    rows = []
    for node in found.nodes:
        own = shape.nodes.get(node.node_id)
        if own is not None:
            rows.append((node, own, state_of(shape, node, own), _leaders(found, node)))
    if options.output is Output.JSON:
        nodes = [
            {
                "node": node.node_id,
                "address": node.address,
                "state": state,
                "leaders": leaders,
                "data_bytes": node.data_bytes,
                **as_record(own),
                "waiting": own.waiting or None,
            }
            for node, own, state, leaders in rows
        ]
        write_json({"nodes": nodes, **_balance(shape)})
        return
    cells = [
        (
            node.node_id,
            state,
            own.zone or None,
            own.partitions,
            own.coming,
            leaders,
            None if node.data_bytes is None else node.data_bytes >> 20,
            own.waiting or None,
        )
        for node, own, state, leaders in rows
    ]
    write_rows(options.output, "", _COLUMNS, cells, names=2)
    if shape.waiting:
        write_line(f"note: {shape.waiting}")


def _status_with_shape(options: Options) -> ClusterStatus:
    """Fetches the cluster's status, including the placement of partitions if possible.

    Only the meta group's leader reports the placement, so this retries until the timeout while
    that leader is slow or is being elected.
    """

    async def ask(client: AsyncClient) -> ClusterStatus:
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + (options.timeout_s or DEFAULT_TIMEOUT_S)
        while True:
            found = await client.status()
            if found.meta.leader is not None or found.lacks_majority or loop.time() >= deadline_s:
                return found
            await asyncio.sleep(_POLL_S)

    return options.run(ask)


def shape_of(found: ClusterStatus) -> Shape:
    """Returns the placement of partitions that `status` reports.

    Raises Unavailable if the meta group's leader has not reported it.
    """
    if found.shape is None and found.meta.leader is not None:
        raise Unavailable(
            f"node {found.meta.leader} leads the meta group and runs an older release, which does"
            f" not report moves: upgrade all nodes first"
        )
    if found.shape is None:
        advice = NO_MAJORITY_ADVICE if found.lacks_majority else _OVERLOAD_ADVICE
        raise Unavailable(
            "no node that answers leads the meta group, which knows how partitions are spread:"
            f" {advice}"
        )
    return found.shape


def state_of(shape: Shape, node: NodeStatus, own: NodeShape) -> str:
    """Returns the state of a node: "silent" (unreachable), "draining", "joining" or "active"."""
    if not node.is_reachable:
        return "silent"
    if own.is_draining:
        return "draining"
    return "joining" if own.partitions == own.coming and not shape.is_settled else "active"


def _leaders(found: ClusterStatus, node: NodeStatus) -> int:
    return sum(group.leader == node.node_id for group in found.partitions)


def add_status(parser: Parser) -> None:
    """Show whether partitions are moving, and what blocks moves.

    The exit code is 0 if nothing is left to do, and 1 while something moves or waits.

    examples:
      kvstore rebalance status
      until kvstore rebalance status; do sleep 5; done
    """
    parser.set_defaults(run=_status)


def _status(options: Options, _typed: Namespace) -> int:
    shape = shape_of(_status_with_shape(options))
    if options.output is Output.JSON:
        write_json(_balance(shape))
    else:
        state = "settled" if shape.is_settled else f"moves under way: {shape.moves}"
        write_line(f"{state}{'; rebalancing is paused' if shape.is_paused else ''}")
        for reason in waiting_reasons(shape):
            write_line(f"waiting: {reason}")
    return ExitCode.DONE if shape.is_settled else ExitCode.NO


def waiting_reasons(shape: Shape | None) -> list[str]:
    """Returns the reasons why moves are blocked; none if the placement is unknown."""
    if shape is None:
        return []
    named = (f"{name}: {own.waiting}" for name, own in shape.nodes.items() if own.waiting)
    return [*([shape.waiting] if shape.waiting else []), *named]


def _balance(shape: Shape) -> dict[str, object]:
    return {
        "settled": shape.is_settled,
        "paused": shape.is_paused,
        "moves": shape.moves,
        "waiting": waiting_reasons(shape),
    }


def add_pause(parser: Parser) -> None:
    """Pause rebalancing, until kvstore rebalance resume.

    Moves in progress are completed. Lost replicas are still replaced, and nodes are still drained.

    examples:
      kvstore rebalance pause
    """
    parser.set_defaults(run=lambda options, _typed: _change(options, "pause", "is paused"))


def add_resume(parser: Parser) -> None:
    """Resume rebalancing.

    examples:
      kvstore rebalance resume
    """
    parser.set_defaults(run=lambda options, _typed: _change(options, "resume", "has resumed"))


def _change(options: Options, change: ShapeChange, done: str) -> None:
    options.run(lambda client: client.reshape(change))
    with reporting_change():
        if options.output is Output.JSON:
            write_json({"paused": change == "pause"})
        else:
            say(f"rebalancing {done}")
