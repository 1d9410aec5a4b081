"""Finds the node that leads the most partitions, whose failure has the greatest effect."""

from collections import Counter

from kvstore import AsyncClient


async def leading_node(client: AsyncClient) -> str:
    """Returns the node that leads the most partitions."""
    status = await client.status()
    # Under load, a node may not report its leaderships in time.
    leaders = [str(group.leader) for group in status.partitions if group.leader is not None]
    return Counter(leaders).most_common(1)[0][0]
