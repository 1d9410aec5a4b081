"""Implements `kvstore mirror`."""

import asyncio
import sys
import time
from argparse import Namespace
from contextlib import closing
from functools import partial
from itertools import islice
from typing import Final

from kvstore import AsyncClient
from kvstore.cli.exits import ExitCode
from kvstore.cli.options import Options
from kvstore.cli.progress import progress
from kvstore.cli.service import as_service
from kvstore.cli.standby.overwrite import confirm_overwrite
from kvstore.codec.text import counted, to_json
from kvstore.console.printing import OutputLost, print_message, shortened
from kvstore.datatools.mirror.compare import compare
from kvstore.datatools.mirror.mirror import Mirror, MirrorStatus
from kvstore.datatools.mirror.users import UserComparison, compare_users, summary
from kvstore.errors import OutcomeUnknown, PermissionDenied
from kvstore.server.metrics.services import MirrorMetrics

_POLL_S: Final = 0.1
_REREAD_S: Final = 0.5
_DIFFERENCES_SHOWN: Final = 10


async def run_mirror(
    source: AsyncClient, target_options: Options, options: Options, args: Namespace
) -> int:
    """Runs the mirror and prints its status, until it fails or is stopped."""
    async with target_options.client() as target:
        mirror = Mirror(source, target, args.prefix, print_message, read_only=not args.writable)
        tls = {"client": options.tls, "target": target_options.tls}
        with closing(mirror):
            async with as_service(args.metrics_listen, lambda: _metrics(mirror.status), tls):
                confirm = partial(confirm_overwrite, source, mirror.target, yes=args.yes)
                await mirror.start(overwrite=args.overwrite, confirm=confirm)
                running: asyncio.Task[object] = asyncio.create_task(mirror.run())
                try:
                    await _print_status_loop(mirror, running, options, args.interval)
                    await running
                finally:
                    running.cancel()
                    await asyncio.wait((running,))
            await mirror.finish_increment()
    return ExitCode.DONE


def _metrics(status: MirrorStatus) -> MirrorMetrics:
    return MirrorMetrics(
        lag_seconds=status.lag_s,
        changes_total=status.changes,
        failures_total=status.failures,
        consistent=status.has_mark,
        follows_users=status.has_users,
    )


async def _print_status_loop(
    mirror: Mirror, running: asyncio.Task[object], options: Options, interval_s: float
) -> None:
    """Prints the status every `interval_s`, and when the mirror first knows its lag."""
    next_s, had_lag = time.monotonic() + interval_s, False
    while not running.done():
        status = mirror.status
        if time.monotonic() >= next_s or (status.lag_s is not None and not had_lag):
            _print_status(status, options)
            next_s, had_lag = time.monotonic() + interval_s, status.lag_s is not None
        await asyncio.wait((running,), timeout=min(_POLL_S, interval_s))


def _print_status(status: MirrorStatus, options: Options) -> None:
    lag_s = None if status.lag_s is None else round(status.lag_s, 3)
    lag = "unknown" if lag_s is None else f"{lag_s:.1f} s"
    result = {"phase": status.phase.value, "changes": status.changes, "lag_s": lag_s}
    try:
        options.show(result, f"{status.phase}: {status.changes} changes applied, lag {lag}")
        sys.stdout.flush()
    except OutputLost as lost:
        raise OutcomeUnknown(
            f"the mirror has stopped, because standard output could not be written: {lost}"
        ) from lost


async def verify_mirror(
    source: AsyncClient, target_options: Options, options: Options, args: Namespace
) -> int:
    """Compares the source's keys with the target's, prints differences, and returns the exit code.

    `target_options` say how to connect to the target cluster.
    """
    async with target_options.client() as target:
        with progress(None, label="comparing", unit="keys") as advance:
            found = await compare(
                source,
                target,
                args.prefix,
                settle_s=args.wait,
                progress=lambda keys: advance(0, keys),
            )
        users = await _compare_users(source, target, args.prefix, args.wait)
    different = len(found.differences) + found.unlisted
    shown = list(islice(found.differences.items(), _DIFFERENCES_SHOWN))
    lines = [f"{shortened(key)}: {difference}" for key, difference in shown]
    keys = "key" if different == 1 else "keys"
    is_equal = not different and (users is None or users.is_followed)
    if different:
        lines.append(f"the clusters differ in {different} {keys}; the source has {found.keys}")
    elif is_equal:
        lines.append(f"both clusters are equal: {counted(found.keys, 'keys')}")
    else:
        lines.append(f"the clusters differ in users or roles, and in none of {found.keys} keys")
    examples = [{"key": to_json(key), "difference": difference} for key, difference in shown]
    result = {"equal": is_equal, "keys": found.keys, "different": different}
    options.show(result, "\n".join(lines), {"examples": examples, "users": users and users.lines})
    return ExitCode.DONE if is_equal else ExitCode.NO


async def _compare_users(
    source: AsyncClient, target: AsyncClient, prefix: bytes, wait_s: float
) -> UserComparison | None:
    """Reports and returns how the users differ, after up to `wait_s` for a mirror to follow them.

    Returns None if the caller may not read them, or if a mirror of a prefix has nothing to revoke.
    """
    now_s = asyncio.get_running_loop().time
    until_s = now_s() + wait_s
    try:
        while not (found := await compare_users(source, target, prefix)).is_followed:
            if now_s() >= until_s:
                break
            await asyncio.sleep(_REREAD_S)
    except PermissionDenied as problem:
        if not prefix:
            print_message(f"the users were not compared: {problem}")
        return None
    if prefix and found.is_followed:
        return None
    if found.lines:
        print_message(f"the clusters' users differ: {summary(found.lines)}")
    return found
