"""Keeps the prefixes of a cluster's mirrors from overlapping.

Each prefix has a claim of its own (target.py). So the mirror of one prefix would go on writing
after the promotion of another prefix that shares its keys.
"""

import secrets
from contextlib import aclosing

from kvstore import AsyncClient, InvalidArgument, Record
from kvstore.client.admin.read_only import read_only_prefixes
from kvstore.codec.text import prefix_option
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.mirror.ownership import overlapping
from kvstore.datatools.mirror.sides import states_around
from kvstore.datatools.mirror.state import MirrorState, decode_state
from kvstore.datatools.mirror.stored_increment import StoredIncrement
from kvstore.datatools.mirror.target import MirrorTarget


async def require_no_wider_mirror(client: AsyncClient, prefix: bytes) -> None:
    """Raises InvalidArgument if the cluster is a standby for a shorter prefix than `prefix`."""
    for key, value in (await states_around(client, prefix)).items():
        wider = key.removesuffix(STATE_KEY_SUFFIX)
        if wider != prefix and (state := decode_state(value)) is not None:
            keys = f"the prefix {wider!r}" if wider else "all keys"
            raise InvalidArgument(
                f"it is a standby of cluster {state.source} for {keys}, and not only for"
                f" {prefix!r}: check --prefix, or end that mirroring with"
                f" `kvstore promote{prefix_option(wider) or ' --all'}`"
            )


async def require_no_other_owner(client: AsyncClient, prefix: bytes) -> None:
    """Raises InvalidArgument if keys with `prefix` are read-only for the mirror of that prefix."""
    for each in overlapping(await read_only_prefixes(client), prefix):
        if each.owner != prefix + STATE_KEY_SUFFIX:
            raise InvalidArgument(f"prefix {each.prefix!r} is read-only: {each.reason}")


async def end_narrower_mirrors(client: AsyncClient, prefix: bytes) -> None:
    """Stops the mirrors of longer prefixes than `prefix` into the cluster. Reads all its keys."""
    async with aclosing(client.scan_keys(prefix=prefix)) as keys:
        found = [key async for key in keys if key.endswith(STATE_KEY_SUFFIX)]
    for key in found:
        if key != prefix + STATE_KEY_SUFFIX:
            await _end_mirror(MirrorTarget(client, key.removesuffix(STATE_KEY_SUFFIX)))


async def _end_mirror(target: MirrorTarget) -> None:
    async def choose(_record: Record | None) -> MirrorState:
        return MirrorState(owner=secrets.token_hex(16), source="")

    await target.claim(choose)
    await StoredIncrement(target).delete_leftovers()
    await target.release()
