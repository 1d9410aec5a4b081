"""Session tokens, which let one client read at least the state that another client has seen.

A token lists a log index for each partition. These indexes cannot be trusted: anyone can forge
a token, and a cluster that is restored to an older state no longer has them. So a client uses
an index from a token, for reads or for writes, only after the partition has confirmed the
index.
"""

from collections.abc import Mapping
from typing import Final

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import EMPTY_SCAN, IndexScans, SessionScans
from kvstore.client.dispatch.routing import Routing
from kvstore.client.dispatch.sections import Section
from kvstore.client.outcomes import gather_outcomes
from kvstore.cluster.ids import PartitionId
from kvstore.codec.byteslist import CodecError
from kvstore.codec.tokens import decode_session_token, encode_session_token
from kvstore.errors import InvalidArgument, Unavailable

LEADERS_ONLY_S_MAX: Final = 1.0
"""For this long only leaders are asked to confirm a token, because they can reject a false index
immediately. After that all replicas are asked, because any replica may confirm a true index.
"""


def token_of(dispatcher: Dispatcher | None) -> str:
    """Returns the client's session token, which is empty if the client has never connected."""
    if dispatcher is None:
        return encode_session_token("", {})
    routing = dispatcher.routing
    seen = {partition: index for partition, index in enumerate(routing.seen_indexes) if index}
    return encode_session_token(routing.header[0], seen)


async def merge_token(dispatcher: Dispatcher, deadline_s: float, token: object) -> None:
    """Merges `token` into the client's session once its partitions have confirmed its indexes.

    Raises InvalidArgument if the token is malformed, belongs to another cluster or names an index
    that does not exist. Raises Unavailable if no replica can confirm it in time.
    """
    routing = dispatcher.routing
    seen = _indexes_in_token(routing, token)
    if claims := {
        each: index for each, index in seen.items() if index > routing.seen_indexes[each]
    }:
        await confirm_indexes(dispatcher, claims, deadline_s)
    # Only now: the responses may have brought the map that tells of a recovery.
    if any(index < routing.map.recovery_index for index in seen.values()):
        raise InvalidArgument(
            "the session token is from before the cluster was recovered, and the writes that it"
            " stands for may be lost: continue without it"
        )
    for partition, index in seen.items():
        routing.raise_written_index(partition, index)


async def confirm_indexes(
    dispatcher: Dispatcher, claims: Mapping[PartitionId, int], deadline_s: float
) -> None:
    """Verifies the log indexes that a session token claims, and adds them to the session.

    Each partition in `claims` must confirm that it has reached its index.
    """
    now_s = dispatcher.loop.time()
    leaders_deadline_s = min(now_s + LEADERS_ONLY_S_MAX, (now_s + deadline_s) / 2)
    found = await _fetch_indexes(dispatcher, claims, IndexScans, leaders_deadline_s)
    silent = {each: claims[each] for each in claims if isinstance(found[each], Unavailable)}
    if silent:
        found |= await _fetch_indexes(dispatcher, silent, SessionScans, deadline_s)
    for partition, index in found.items():
        if isinstance(index, BaseException):
            raise index
        if index < claims[partition]:
            raise InvalidArgument(
                f"the session token names index {claims[partition]} of partition {partition}, "
                f"which is at {index}: the token is forged, or the data were rolled back"
            )
    for partition, claim in claims.items():
        dispatcher.routing.raise_seen_index(partition, claim)


def _indexes_in_token(routing: Routing, token: object) -> dict[PartitionId, int]:
    """Returns the log indexes in `token`, by partition.

    Raises InvalidArgument if it is not a valid token of this cluster.
    """
    if not isinstance(token, str):
        raise InvalidArgument(f"token must be a str, not {type(token).__name__}")
    try:
        cluster_id, seen = decode_session_token(token)
    except CodecError as problem:
        raise InvalidArgument(f"the session token cannot be used: {problem}") from problem
    if not seen:
        return {}
    own = routing.header[0]
    if cluster_id != own:
        raise InvalidArgument(f"the session token is for cluster {cluster_id}, not {own}")
    seen_indexes = routing.seen_indexes
    if max(seen) >= len(seen_indexes):
        raise InvalidArgument(
            f"the session token names partition {max(seen)}; there are {len(seen_indexes)}"
        )
    return {PartitionId(each): index for each, index in seen.items()}


async def _fetch_indexes(
    dispatcher: Dispatcher,
    claims: Mapping[PartitionId, int],
    kind: type[Section],
    deadline_s: float,
) -> dict[PartitionId, int | BaseException]:
    """Asks each partition in `claims` for its log index, by scanning an empty range.

    `kind` is the type of scan request to send. Returns each partition's index, or the error
    that its request raised.
    """
    receipts: dict[PartitionId, list[Receipt]] = {partition: [] for partition in claims}
    pending = [
        dispatcher.query(kind, partition, EMPTY_SCAN, deadline_s, claim, receipt)
        for (partition, claim), receipt in zip(claims.items(), receipts.values(), strict=True)
    ]
    results = await gather_outcomes(pending)
    return {
        partition: result if isinstance(result, BaseException) else receipts[partition][0].index
        for partition, result in zip(claims, results, strict=True)
    }
