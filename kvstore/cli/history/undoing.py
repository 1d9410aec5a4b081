"""Implements `kvstore undo`."""

from __future__ import annotations

import shlex
import sys
import time
from argparse import Namespace
from functools import partial
from typing import Final

from kvstore.cli.exits import ExitCode
from kvstore.cli.history.source import open_past, reading, selection_of
from kvstore.cli.options import Options
from kvstore.cli.progress import progress, status_line
from kvstore.codec.text import prefix_option, to_json
from kvstore.console.printing import print_message, reporting_applied_write, shortened
from kvstore.datatools.archive.names import format_time
from kvstore.datatools.history.past import BrokenChain
from kvstore.datatools.history.undo import CannotUndo, Effect, Plan, Undo, written_back
from kvstore.errors import ConditionFailed, ConfigurationError, OutcomeUnknown

_EXAMPLES_MAX: Final = 10
_PLAN_LINES: Final = {
    Effect.RESTORE: "will restore {}",
    Effect.DELETE: "will delete {}",
    Effect.DONE: "already as before, or expired: {}",
    Effect.EXPIRING: "new with a TTL, and left to expire: {}",
    Effect.CONFLICT: "written again later: {}",
}


def undo(options: Options, args: Namespace) -> int:
    """Plans the undo, asks, and commits. Returns the exit code."""
    keys = selection_of(args)
    if args.since is None:
        raise ConfigurationError("--since is missing: kvstore history shows when the keys changed")
    if args.until is not None and args.until < args.since:
        raise ConfigurationError("--until must not be before --since")
    with open_past(options, args, keys, args.until, must_run=args.until is None) as past:
        job = Undo(past, args.since, args.until, time.time_ns() // 1_000_000)
        try:
            with reading(past):
                job.load(keys)
            return _run(options, args, job)
        except (CannotUndo, BrokenChain) as problem:
            at = shlex.join([past.timeline.store.root, "--at", format_time(job.before.time_ms)])
            prefix = " --prefix P" if keys.keys else prefix_option(keys.prefix)
            raise type(problem)(
                f"{problem}. Nothing was changed. To put a whole prefix back, and lose its later"
                f" writes: kvstore restore --replace {at}{prefix}"
            ) from problem


def _run(options: Options, args: Namespace, job: Undo) -> int:
    with progress(None, label="comparing", unit="keys") as advance:
        plan = options.run_transfer(lambda client: job.plan(client, partial(advance, 0)))
    _print_plan(job, plan)
    if plan[Effect.CONFLICT] and not args.skip_changed:
        raise ConditionFailed(
            "keys were written again later, so nothing was changed. A later --until undoes those"
            " writes too, and --skip-changed leaves those keys"
        )
    if (plan[Effect.RESTORE] or plan[Effect.DELETE]) and not args.dry_run:
        if not (args.yes or _is_confirmed()):
            print_message("nothing was changed")
            return ExitCode.NO
        plan = _commit(options, args, job, plan)
    counts = {effect.value: len(steps) for effect, steps in plan.items()}
    words = [f"{count} {name.replace('_', ' ')}" for name, count in counts.items() if count]
    skipped = [to_json(step.mistake.key) for step in plan[Effect.CONFLICT]]
    with reporting_applied_write():
        if skipped:
            print_message("warning: skipping keys may undo only a part of a transaction")
        options.show(
            counts,
            f"{'dry run' if args.dry_run else 'undone'}: {', '.join(words) or 'no changes'}",
            {"dry_run": args.dry_run, "skipped_keys": skipped},
        )
    return ExitCode.DONE


def _commit(options: Options, args: Namespace, job: Undo, plan: Plan) -> Plan:
    try:
        with status_line() as show:
            show("committing")
            return options.run_transfer(
                partial(job.commit, plan=plan, skip_changed=args.skip_changed)
            )
    except (KeyboardInterrupt, OutcomeUnknown):
        span = f"--since '{format_time(args.since)}' --until '{format_time(job.after.time_ms)}'"
        print_message(
            f"all or none of the keys are back: to make sure, repeat the undo with {span}"
        )
        raise


def _print_plan(job: Undo, plan: Plan) -> None:
    before, after = format_time(job.before.time_ms), format_time(job.after.time_ms)
    print_message(f"changes after the mark of {before}, up to that of {after}:")
    for effect, line in _PLAN_LINES.items():
        if count := len(plan[effect]):
            keys = ", ".join(shortened(step.mistake.key) for step in plan[effect][:_EXAMPLES_MAX])
            more = ", …" if count > _EXAMPLES_MAX else ""
            print_message(line.format(f"{count} key{'s' * (count != 1)} ({keys}{more})"))
    if written_back(plan):
        print_message(
            "later writes gave some keys their old values. Unless those writes were repairs, this"
            " plan may undo only a part of a transaction"
        )
    if not any(plan.values()):
        print_message("nothing to undo: check the times, and KEY or --prefix, with kvstore history")


def _is_confirmed() -> bool:
    """Asks on the terminal. Raises ConfigurationError if there is none."""
    if not sys.stdin.isatty():
        raise ConfigurationError("nothing was changed: give --yes to carry out this plan")
    print_message("Type yes to carry out this plan:")
    return sys.stdin.readline().strip().lower() in ("y", "yes")
