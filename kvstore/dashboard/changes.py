"""The actions that the page offers with --allow-changes. The CLI offers the same actions."""

from typing import Final, cast

from kvstore import AsyncClient
from kvstore.client.admin.reshaping import ShapeChange
from kvstore.errors import InvalidArgument

_NODE_ACTIONS: Final = ("drain", "undrain")
_CLUSTER_ACTIONS: Final = ("pause", "resume")
_TIMEOUT_S: Final = 10.0


async def run_action(client: AsyncClient, name: str, node_id: str) -> str:
    """Runs an admin action from the dashboard, and returns a confirmation for the page to show.

    `name` is "spread" (leaders), "pause" or "resume" (rebalancing), or "drain" or "undrain" (the
    node `node_id`). Raises InvalidArgument for any other name, and the client's errors.
    """
    if name == "spread":
        found = await client.spread_leaders(timeout_s=_TIMEOUT_S)
        left = len(found.unsettled)
        return (
            f"{left} leaders have not moved yet; they will soon" if left else "Leaders are spread"
        )
    if name not in (*_NODE_ACTIONS, *_CLUSTER_ACTIONS):
        raise InvalidArgument(f"unknown action {name[:50]!r}")
    target_node = node_id if name in _NODE_ACTIONS else ""
    await client.reshape(cast("ShapeChange", name), target_node, timeout_s=_TIMEOUT_S)
    return {
        "drain": f"{node_id} is moving its partitions to other nodes",
        "undrain": f"{node_id} gets its share of the data again",
        "pause": "Rebalancing is paused",
        "resume": "Rebalancing has resumed",
    }[name]
