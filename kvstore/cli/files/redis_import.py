"""Runs an import from Redis, or its verification, and prints the result."""

import shlex
import sqlite3
import time
from contextlib import aclosing
from typing import Final

from kvstore import AsyncClient, KVStoreError
from kvstore.cli.exits import ExitCode
from kvstore.cli.options import DEFAULT_TIMEOUT_S, Options, Output
from kvstore.cli.progress import progress
from kvstore.cli.signals import abort_on_sigterm
from kvstore.client.outcomes import after_earlier_steps
from kvstore.codec.text import counted, to_cell
from kvstore.console.printing import (
    OutputLost,
    print_message,
    reporting_applied_write,
    write_line,
)
from kvstore.datatools.from_redis.address import RedisAddress
from kvstore.datatools.from_redis.copier import DatabaseCopier, Mode
from kvstore.datatools.from_redis.deletions import Deletions
from kvstore.datatools.from_redis.journal import Journal
from kvstore.datatools.from_redis.source import RedisSource
from kvstore.datatools.from_redis.tally import Tally
from kvstore.datatools.from_redis.target import GatewayTarget
from kvstore.errors import ConfigurationError, OutcomeUnknown

_STEPS_PER_KEY: Final = 1000
_FIELD_TTL_FIGURES: Final = ("subexpiry", "keys_with_volatile_items")
"""What Redis and Valkey call their count of hashes whose fields have TTLs."""


def import_redis(options: Options, address: RedisAddress, prefix: bytes, mode: Mode) -> int:
    """Copies the server at `address`, or only compares it. Returns the exit code."""
    started_s = time.monotonic()
    job = _Job(options, address, prefix, mode)
    tally, verify = job.tally, mode is Mode.VERIFY
    try:
        with abort_on_sigterm():
            options.run_transfer(job.run)
    except OutputLost as lost:
        if verify:
            raise
        raise OutcomeUnknown(
            f"the import is incomplete, because standard output could not be written: {lost}"
        ) from lost
    except sqlite3.OperationalError as problem:
        error = ConfigurationError(
            f"a large collection could not be sorted: {problem}; set TMPDIR to a place with room"
        )
        raise _after_writes(error, tally) from problem
    except KVStoreError as problem:
        raise _after_writes(problem, tally) from None
    except KeyboardInterrupt, SystemExit:
        _report_copied(tally)
        raise
    counts = {"equal": tally.unchanged, "different": tally.listed}
    if not verify:
        counts = {n: getattr(tally, n) for n in ("copied", "unchanged", "deleted", "listed")}
    seconds = time.monotonic() - started_s
    summary = ", ".join(f"{count} {name}" for name, count in counts.items())
    line = f"{'compared' if verify else 'imported'} {address} in {seconds:.1f} s; keys: {summary}"
    result = {**counts, "seconds": round(seconds, 3)}
    is_complete = not (tally.listed or job.loses_field_ttls)
    if verify:
        options.show(result, line)
    else:
        with reporting_applied_write(is_success=is_complete):
            options.show(result, line)
    return ExitCode.DONE if is_complete else ExitCode.NO


def _report_copied(tally: Tally) -> None:
    if tally.copied:
        print_message(f"{counted(tally.copied, 'keys')} had been copied; the same command resumes")


def _after_writes(problem: KVStoreError, tally: Tally) -> KVStoreError:
    """Returns the error that ends the import, whose exit code says whether keys have changed."""
    _report_copied(tally)
    if tally.copied or tally.deleted:
        return after_earlier_steps(problem, "the import is incomplete")
    return problem


class _Job:
    """One run over all chosen databases."""

    def __init__(self, options: Options, address: RedisAddress, prefix: bytes, mode: Mode) -> None:
        self.tally = Tally(lambda _position, _done: None, self._show_key)
        self.loses_field_ttls = False
        self._options = options
        self._source = RedisSource(address, options.timeout_s or DEFAULT_TIMEOUT_S)
        self._prefix = prefix
        self._mode = mode

    async def run(self, client: AsyncClient) -> None:
        async with aclosing(self._source) as source:
            await source.connect()
            sizes = await self._survey()
            value_bytes_max = (await client.cluster_map()).settings.value_bytes_max
            label = "comparing" if self._mode is Mode.VERIFY else "importing"
            total = sum(sizes.values()) * _STEPS_PER_KEY
            async with aclosing(GatewayTarget(client, self._prefix, value_bytes_max)) as target:
                with progress(total, label=label, unit="keys") as advance:
                    self.tally.show_progress = lambda at, done: advance(
                        min(int(at * _STEPS_PER_KEY), total), done
                    )
                    await self._run_databases(target, sorted(sizes))
            await source.require_same_process()
            await self._warn_of_omissions()

    def _is_chosen(self, database: int) -> bool:
        return self._source.address.database in (None, database)

    async def _survey(self) -> dict[int, int]:
        """Returns the number of keys in each database to copy, and warns of what is left out."""
        sizes = {}
        for database, figures in (await self._source.keyspace()).items():
            if not self._is_chosen(database):
                print_message(f"database {database} is left out, because the URL names another")
                continue
            sizes[database] = int(figures["keys"])
            if hashes := sum(int(figures.get(name, 0)) for name in _FIELD_TTL_FIGURES):
                self.loses_field_ttls = True
                print_message(
                    f"{hashes} hashes of database {database} have fields with TTLs, which the"
                    " gateway lacks: the copies of these fields do not expire"
                )
        return sizes

    async def _run_databases(self, target: GatewayTarget, filled: list[int]) -> None:
        source, tally, verify = self._source, self.tally, self._mode is Mode.VERIFY
        chosen = list(filter(self._is_chosen, target.store.layout.databases))
        for database in () if verify else chosen:
            await Journal(source, target, database).convert()
        for database in filled:
            await DatabaseCopier(source, target, database, tally, self._mode).run()
        for database in chosen:  # only now is it known which servers had this one's keys
            deletions = Deletions(source, target, database, tally)
            if verify:
                await deletions.list_extra_keys()
            else:
                await deletions.follow(follows_flush=self._mode is Mode.OVERWRITE)

    async def _warn_of_omissions(self) -> None:
        for address in sorted(self.tally.unrelated):
            print_message(
                f"the keys imported from {address} were left alone; if this server has replaced"
                " that one, --verify lists the keys that it lacks"
            )
        if (flags := await self._source.notification_flags()) != "":
            found = "has keyspace notifications on" if flags else "did not show its configuration"
            print_message(
                f"Redis {found}, and an import does not copy notify-keyspace-events; if programs"
                " need it, send a gateway CONFIG SET notify-keyspace-events"
                f" {shlex.quote(flags or 'FLAGS')}"
            )

    def _show_key(self, database: int, name: bytes, problem: str) -> None:
        if self._options.output is Output.JSON:
            self._options.show({"database": database, "key": name, "problem": problem})
        else:
            write_line(f"database {database}, key {to_cell(name)}: {problem}")
