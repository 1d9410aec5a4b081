"""Copies one moment of the keys with a prefix.

The copy reads all keys before it writes one. So neither a lost snapshot nor a row that the target
would refuse leaves half a copy.
"""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import batched

from kvstore import AsyncClient, Record
from kvstore.datatools.bulk.pairs import Tally
from kvstore.datatools.bulk.putter import Putter
from kvstore.datatools.bulk.special_keys import KeyKind, kind_in_backup
from kvstore.datatools.bulk.writer import BATCH_KEYS, in_batches
from kvstore.datatools.copying.redis_ids import move_collections
from kvstore.datatools.copying.stage import Stage
from kvstore.datatools.copying.target import keys_with, present_keys, require_writable
from kvstore.datatools.files.exporter import Exporter
from kvstore.datatools.mirror.sides import label_errors
from kvstore.errors import ConfigurationError, PermissionDenied


@dataclass(frozen=True, slots=True)
class CopyRequest:
    """What to copy, and where to."""

    prefix: bytes
    to_prefix: bytes
    match: bytes | None = None
    overwrite: bool = False


class _Reader(Exporter):
    job = "copy"
    advice_without_snapshot = "nothing was copied, so try again"


class Copier:
    """One copy, within a cluster or between two. Call `prepare`, and then `write`."""

    def __init__(self, request: CopyRequest, stage: Stage) -> None:
        self.locks = 0
        """How many locks were left out."""
        self.present = Tally()
        """What happens to the keys that the target has already."""
        self._request = request
        self._stage = stage

    async def prepare(
        self, source: AsyncClient, target: AsyncClient, advance: Callable[[int], None]
    ) -> None:
        """Reads the keys, and raises an error if they cannot be copied. Changes nothing."""
        request, stage = self._request, self._stage
        await self._require_apart(source, target)
        with label_errors("target"):  # reading may take long, so refuse early if possible
            await require_writable(target, request.to_prefix, stage)
            if not request.overwrite:
                await present_keys(target, request.to_prefix, stage, overwrite=False)
        with label_errors("source"):
            await self._read(source, advance)
        if request.to_prefix != request.prefix:
            move_collections(stage)
        with label_errors("target"):
            await require_writable(target, request.to_prefix, stage)
            self.present = await present_keys(
                target, request.to_prefix, stage, overwrite=request.overwrite
            )

    async def write(self, target: AsyncClient, advance: Callable[[int], None]) -> None:
        """Puts the keys that were read. `advance` gets the number of those that are stored."""
        putter = Putter(advance)
        with label_errors("target"):
            # By the keys of an earlier copy, a gateway's sweeper would delete the new pages.
            for keys in batched(self._stage.sweeper_keys(), BATCH_KEYS, strict=False):
                await target.delete_many(keys)
            for rows in self._stage.in_steps():
                for batch in in_batches(rows):
                    await putter.put_all(target, batch)

    async def _require_apart(self, source: AsyncClient, target: AsyncClient) -> None:
        with label_errors("source"):
            source_id = (await source.cluster_map()).cluster_id
        with label_errors("target"):
            target_id = (await target.cluster_map()).cluster_id
        shorter, longer = sorted((self._request.prefix, self._request.to_prefix), key=len)
        if source_id == target_id and longer.startswith(shorter):
            raise ConfigurationError(
                "source and target are in the same cluster, and their prefixes overlap; choose"
                " --prefix and --to-prefix so that neither begins with the other"
            )

    async def _read(self, source: AsyncClient, advance: Callable[[int], None]) -> None:
        prefix, to_prefix, stage = self._request.prefix, self._request.to_prefix, self._stage
        if not (await source._own_rights()).may_read_all(prefix):
            raise PermissionDenied(f"a copy needs the right to read {keys_with(prefix)}")

        def add(key: bytes, value: bytes, ttl_ms: int) -> None:
            if ttl_ms and kind_in_backup(key, Record(value, 1, 0, 0, ttl_ms)) is KeyKind.MESSAGE:
                return  # a put would publish it again
            stage.add(to_prefix + key[len(prefix) :], value, ttl_ms, key)
            advance(stage.count)

        reader = _Reader(prefix, add, self._request.match)
        await reader.run(source, requires_snapshot=True)
        self.locks = reader.locks
