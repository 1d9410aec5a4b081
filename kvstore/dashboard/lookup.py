"""Explains a key for the page, without adding to the load and the refusals that the page shows."""

from typing import Any

from kvstore import AsyncClient
from kvstore.client.explanation import explain_holder, explain_key
from kvstore.dashboard.observer import PollResult
from kvstore.errors import Unavailable


async def look_up(
    client: AsyncClient, poll: PollResult | None, key: bytes, *, is_repeated: bool
) -> dict[str, Any]:
    """Returns what `kvstore explain` would say about `key` at the time of `poll`.

    Finding the transaction that holds a key takes a read, so only the first lookup does that, and
    only if the key's leader has open transactions. Raises Unavailable if the poll got no status,
    and InvalidArgument if the key is invalid.
    """
    if poll is None or poll.status is None or poll.problem is not None:
        raise Unavailable(f"{poll.verdict.sentence if poll else 'No node has answered yet'}.")
    found = explain_key(key, poll.status, None, None)
    if is_repeated:
        return found
    await client.locate(key)  # checks the key
    may_be_held = found["reads"]["linearizable"]["ready"] and any(
        node.open_transactions for node in poll.status.nodes if node.node_id == found["leader"]
    )
    return {**found, "held_by": await explain_holder(client, key) if may_be_held else None}
