"""Implements `kvstore copy`."""

import time
from argparse import Namespace
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace

from kvstore import AsyncClient
from kvstore.cli.options import DEFAULT_TIMEOUT_S, TRANSFER_TIMEOUT_S, Options
from kvstore.cli.progress import progress
from kvstore.cli.signals import abort_on_sigterm
from kvstore.cli.standby.standby import options_for_target
from kvstore.cli.suggestions import connection_options, target_options
from kvstore.client.outcomes import after_earlier_steps
from kvstore.codec.text import counted, prefix_option
from kvstore.console.printing import listed_examples, print_message, reporting_applied_write
from kvstore.datatools.bulk.pairs import Effect
from kvstore.datatools.copying.copier import Copier, CopyRequest
from kvstore.datatools.copying.stage import new_stage
from kvstore.datatools.copying.target import TargetHasKeys
from kvstore.datatools.files.importer import describe_speed
from kvstore.datatools.mirror.sides import label_errors
from kvstore.errors import KVStoreError


def run_copy(options: Options, args: Namespace) -> None:
    """Copies the keys, and prints the result, or else how to finish."""
    started_s, is_writing, is_dry = time.monotonic(), False, args.dry_run
    request = CopyRequest(args.prefix, args.to_prefix or args.prefix, args.match, args.overwrite)
    to = options_for_target(options, args) if args.to else None

    async def copy(source: AsyncClient) -> None:
        nonlocal is_writing
        async with _target(source, to) as target:
            with progress(None, label="reading") as advance:
                await copier.prepare(source, target, lambda done: advance(0, done))
            if not is_dry:
                is_writing = True
                with progress(stage.count, label="writing") as advance:
                    await copier.write(target, lambda done: advance(done, done))

    try:
        with abort_on_sigterm(), new_stage() as stage:
            copier = Copier(request, stage)
            options.run_transfer(copy)
    except TargetHasKeys as problem:
        advice = "to replace those of the same names, or to finish an interrupted copy"
        raise TargetHasKeys(f"{problem}; {advice}: {_overwriting_command(args)}") from None
    except (KVStoreError, OSError, KeyboardInterrupt, SystemExit) as problem:
        if is_writing:
            print_message(f"to finish the copy: {_overwriting_command(args)}")
        if not is_writing or not isinstance(problem, Exception):
            raise
        error = problem if isinstance(problem, KVStoreError) else KVStoreError(str(problem))
        raise after_earlier_steps(error, "the copy is incomplete") from problem
    _report(options, copier, stage.count, time.monotonic() - started_s, is_dry=is_dry)


@asynccontextmanager
async def _target(source: AsyncClient, to: Options | None) -> AsyncIterator[AsyncClient]:
    """Yields the client of the target, which has the timeouts of `Options.run_transfer`."""
    if to is None:
        yield source
        return
    async with replace(to, timeout_s=to.timeout_s or TRANSFER_TIMEOUT_S).client() as target:
        with label_errors("target"):
            await target.cluster_map(timeout_s=to.timeout_s or DEFAULT_TIMEOUT_S)
        yield target


def _overwriting_command(args: Namespace) -> str:
    """Returns the typed command with --overwrite."""
    options = prefix_option(args.prefix) or " --all"
    options += prefix_option(args.match or b"", "--match")
    options += prefix_option(args.to_prefix or b"", "--to-prefix")
    options += connection_options(args) + target_options(args) + " --dry-run" * args.dry_run
    return f"kvstore copy{options} --overwrite"


def _report(
    options: Options, copier: Copier, count: int, elapsed_s: float, *, is_dry: bool
) -> None:
    overwritten, kept = (copier.present.counts[each] for each in (Effect.OVERWRITE, Effect.KEEP))
    if kept:
        examples = listed_examples(copier.present.examples[Effect.KEEP], kept)
        print_message(f"the target keeps {counted(kept, 'other keys')}{examples}")
    took, speed = describe_speed(count, elapsed_s)
    records = counted(count, "records")
    line = f"would copy {records}" if is_dry else f"copied {records} {took}"
    if overwritten:
        line += f", replacing {overwritten}"
    if copier.locks:
        line += f", leaving out {counted(copier.locks, 'locks')}"
    result = {"records": count, "overwritten": overwritten, "kept": kept}
    with nullcontext() if is_dry else reporting_applied_write():
        options.show({**result, "locks_left_out": copier.locks, "dry_run": is_dry, **speed}, line)
