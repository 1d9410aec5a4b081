"""Turns the outcome of a command into a stable exit code and a one-line error message."""

import sys
from collections.abc import Callable
from contextlib import suppress
from enum import IntEnum, unique
from typing import Final

from kvstore.codec.text import instead_of_pattern
from kvstore.console.printing import (
    Messages,
    OutputLost,
    discard_output,
    flush_or_discard,
    print_message,
    shortened,
)
from kvstore.errors import (
    ConditionFailed,
    ConfigurationError,
    CorruptionError,
    CounterOverflow,
    Fenced,
    InvalidArgument,
    KVStoreError,
    NotANumber,
    Outcome,
    PermissionDenied,
    ReadOnly,
    ResourceExhausted,
    Unauthenticated,
)

_MESSAGE_MAX: Final = 2000


@unique
class ExitCode(IntEnum):
    """The exit codes. `kvstore --help` explains those below 10. Never renumber them."""

    DONE = 0
    NO = 1
    USAGE = 2
    UNAVAILABLE = 3
    UNKNOWN = 4
    REFUSED = 5
    CONDITION = 6
    UNDECIDED = 7
    OUTPUT_LOST = 8
    BUG = 70
    """A bug in kvstore itself (EX_SOFTWARE), reported with a traceback."""
    INTERRUPTED = 130
    BROKEN_PIPE = 141
    """The reader of the output has closed the pipe (128 + SIGPIPE)."""


def exit_code_of(problem: KVStoreError) -> ExitCode:
    """Returns the exit code of a command that failed with `problem`."""
    if problem.outcome is Outcome.UNKNOWN:
        return ExitCode.UNKNOWN
    match problem:
        case ConditionFailed() | Fenced():
            return ExitCode.CONDITION
        case ConfigurationError() | CorruptionError():
            return ExitCode.USAGE
        case InvalidArgument() | ResourceExhausted() | NotANumber() | CounterOverflow():
            return ExitCode.REFUSED
        case Unauthenticated() | PermissionDenied() | ReadOnly():
            return ExitCode.REFUSED
    return ExitCode.UNAVAILABLE


def run_reporting_errors(work: Callable[[], int]) -> int:
    """Runs `work` and returns its exit code. Reports errors instead of raising them."""
    try:
        try:
            code = work()
        except SystemExit as ending:  # argparse, after --help
            code = ending.code if isinstance(ending.code, int) else ExitCode.DONE
        sys.stdout.flush()
    except KVStoreError as problem:
        print_error(str(problem))
        code = exit_code_of(problem)
    except KeyboardInterrupt:
        # Dataclasses use exec. If Ctrl-C interrupts that, CPython (run_eval_code_obj) marks the
        # interrupt as uncaught, and `python -m kvstore` dies by the signal instead of returning
        # our code. Another exec clears the mark.
        exec("")  # noqa: S102 - a constant
        flush_or_discard()
        if sys.stderr.isatty():  # the terminal has echoed ^C
            sys.stderr.write("\n")
        code = ExitCode.INTERRUPTED
    except OutputLost as lost:
        code = _report_lost_output(lost)
    except OSError as problem:
        name = f"{problem.filename}: " if problem.filename else ""
        print_error(f"{name}{problem.strerror or problem}")
        code = ExitCode.USAGE
    except Exception:
        _report_bug()
        code = ExitCode.BUG
    return int(code)


def _report_bug() -> None:
    """Prints the exception that is being handled."""
    import traceback  # noqa: PLC0415 - seldom

    message = "this is a bug in kvstore; please report it with what follows"
    if Messages.are_json:
        with suppress(OSError):
            print_message(f"{message}\n{traceback.format_exc()}", is_fatal=True)
    else:
        print_error(message)
        traceback.print_exc()


def report_missing_key(key: bytes, cluster: str = "") -> int:
    """Prints that `key` does not exist, and returns exit code 1. `cluster` has the options that a
    suggested command needs."""
    hint = ""
    if b"*" in key:
        hint = f"; * is no pattern, but kvstore scan{instead_of_pattern(key)}{cluster} lists keys"
    print_message(f"there is no key {shortened(key)}{hint}")
    return ExitCode.NO


def print_error(message: str) -> None:
    """Flushes standard output, and prints `message` on standard error, shortened if very long."""
    flush_or_discard()
    if len(message) > _MESSAGE_MAX:
        half = _MESSAGE_MAX // 2
        message = f"{message[:half]} … {message[-half:]}"
    with suppress(OSError):
        print_message(message, is_fatal=True)


def _report_lost_output(lost: OutputLost) -> ExitCode:
    """Reports that standard output could not be written, and returns the exit code for that."""
    discard_output()
    if lost.is_applied:
        print_error(f"done, but the result could not be written to standard output: {lost}")
    elif isinstance(lost.cause, ConnectionError):
        return ExitCode.BROKEN_PIPE
    else:
        print_error(f"standard output could not be written: {lost}")
    return ExitCode.OUTPUT_LOST
