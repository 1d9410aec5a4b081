"""Finds every reason why a copy's target would refuse it, or be harmed by it."""

from contextlib import aclosing

from kvstore import AsyncClient
from kvstore.client.admin.read_only import read_only_prefixes
from kvstore.client.lock_records import is_lock_record
from kvstore.codec.limits import Limits
from kvstore.console.printing import shortened
from kvstore.datatools.bulk.pairs import Effect, Tally
from kvstore.datatools.bulk.rows import is_gateway_state
from kvstore.datatools.bulk.special_keys import has_pages
from kvstore.datatools.copying.stage import Stage
from kvstore.errors import InvalidArgument, PermissionDenied, ReadOnly
from kvstore.gateways.redis.tree.layout import is_sweeper_key


class TargetHasKeys(InvalidArgument):
    """The target has keys, and the user has not allowed to overwrite them."""


def keys_with(prefix: bytes) -> str:
    """Returns the words for the keys with `prefix`."""
    return f"all keys with the prefix {shortened(prefix)}" if prefix else "all keys"


async def require_writable(client: AsyncClient, prefix: bytes, stage: Stage) -> None:
    """Raises an error if the target would refuse `prefix`, or a row of `stage`."""
    rights = await client._own_rights()
    if not (rights.may_write_all(prefix) and rights.may_read_all(prefix)):
        raise PermissionDenied(f"a copy needs the rights to read and write {keys_with(prefix)}")
    for each in await read_only_prefixes(client):
        if prefix.startswith(each.prefix) or stage.first_key(each.prefix) is not None:
            raise ReadOnly(f"{keys_with(each.prefix)} are read-only: {each.reason}")
    settings = (await client.cluster_map()).settings
    limits = Limits(settings.value_bytes_max, settings.key_bytes_max)
    for row in stage.extremes():
        try:
            limits.check_key(row.key)
            limits.check_value(row.value)
        except InvalidArgument as problem:
            raise InvalidArgument(f"the new key '{shortened(row.key)}': {problem}") from problem


async def present_keys(
    client: AsyncClient, prefix: bytes, stage: Stage, *, overwrite: bool
) -> Tally:
    """Returns which keys of the target the copy overwrites, and which it keeps. Raises
    InvalidArgument for a key that stands in its way."""
    tally = Tally()
    async with aclosing(client.scan_records(prefix=prefix)) as records:
        async for key, record in records:
            is_staged = stage.has(key)
            if is_lock_record(key, record.value):
                if is_staged:
                    raise InvalidArgument(
                        f"the copy would replace the lock {shortened(key)}; wait until it is free"
                    )
            elif is_gateway_state(key):
                continue
            elif not overwrite:
                raise TargetHasKeys(f"there are keys already, such as {shortened(key)}")
            elif not is_staged and stage.has_pages and (has_pages(record) or is_sweeper_key(key)):
                # If an earlier copy has written it, it may share pages with this one.
                raise InvalidArgument(
                    f"{shortened(key)} belongs to a large Redis collection that the source lacks;"
                    " such databases cannot be merged, so first empty this one with delete-range"
                )
            else:
                tally.add(key, Effect.OVERWRITE if is_staged else Effect.KEEP)
    return tally
