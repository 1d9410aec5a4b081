"""Waits until a real cluster has recovered: all members vote, are caught up and have equal data."""

import asyncio
from collections.abc import Mapping

from kvstore import AsyncClient, KVStoreError
from kvstore.client.admin.scrub import GroupScrub, ScrubVerdict
from kvstore.client.transport.channel import STATUS, DirectChannel
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.status import CallFailed

_LAG_MAX = 200
"""How many log entries a follower may lag behind under load."""
_STATUS_TIMEOUT_S = 2.0


async def _status(address: str) -> admin_pb2.StatusResponse | None:
    channel = DirectChannel(address)
    try:
        return await channel.call(STATUS, admin_pb2.StatusRequest(), _STATUS_TIMEOUT_S)
    except CallFailed:
        return None
    finally:
        await channel.close()


async def _describe_problem(addresses: Mapping[str, str]) -> str:
    responses = await asyncio.gather(*map(_status, addresses.values()))
    silent = [node for node, response in zip(addresses, responses, strict=True) if response is None]
    if silent:
        return f"{silent} do not answer"
    statuses = [response for response in responses if response is not None]
    now = {response.replica_id for response in statuses}
    groups = {replica.group_id for response in statuses for replica in response.replicas}
    led = {
        replica.group_id: replica
        for response in statuses
        for replica in sorted(response.replicas, key=lambda each: each.term)
        if replica.role == "leader"
    }
    for group in sorted(groups):
        leader = led.get(group)
        if leader is None:
            return f"group {group} has no leader"
        if set(leader.voter_ids) != now or leader.is_changing_members:
            return f"group {group} has voters {list(leader.voter_ids)}, nodes are {sorted(now)}"
        lags = {lag.replica_id: lag.entries for lag in leader.lags}
        if max(lags.values(), default=0) > _LAG_MAX:
            return f"group {group}: members lack entries: {lags}"
    return ""


async def wait_until_all_vote(addresses: Mapping[str, str], within_s: float = 60.0) -> None:
    """Waits until every node is a voter of every group, under its current replica id."""
    missing = ""
    try:
        async with asyncio.timeout(within_s):
            while missing := await _describe_problem(addresses):
                await asyncio.sleep(0.1)
    except TimeoutError:
        raise AssertionError(f"not whole again after {within_s} s: {missing}") from None


async def scrubbed(client: AsyncClient, timeout_s: float = 10.0) -> tuple[GroupScrub, ...]:
    """Scrubs all groups, and returns the results."""
    return await client.scrub(timeout_s=timeout_s)


async def wait_until_all_agree(
    client: AsyncClient, addresses: Mapping[str, str], within_s: float = 90.0
) -> None:
    """Waits until all nodes are voters and a scrub finds the replicas of every group equal.

    A node that the scrub reports as damaged gets time to rebuild itself.
    """
    found: object = None
    try:
        async with asyncio.timeout(within_s):
            while True:
                await wait_until_all_vote(addresses)
                try:
                    found = groups = await scrubbed(client)
                except KVStoreError as problem:
                    found = problem
                else:
                    if all(group.verdict is ScrubVerdict.AGREED for group in groups):
                        return
                await asyncio.sleep(0.2)
    except TimeoutError:
        raise AssertionError(f"replicas do not agree after {within_s} s: {found}") from None
