"""The entry point of the kvstore command."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

try:
    from kvstore.cli.exits import run_reporting_errors
    from kvstore.cli.fast.run import run_fast_path
    from kvstore.cli.fast.short_call import NeedsFullClient
    from kvstore.console.printing import prepare_streams
except KeyboardInterrupt:  # Ctrl-C during imports exits as in `run_reporting_errors`
    exec("")  # noqa: S102 - see there
    sys.exit(130)


def run_process() -> None:
    """Runs the process's command line and exits. The entry point of `kvstore`.

    `python -m kvstore` calls `main` instead, which does not exit, because a profiler or
    `runpy` may need to continue afterwards.
    """
    code = main()
    if "kvstore.cli.run" not in sys.modules:
        # The fast path has flushed its output, and has no threads or open files. Shutting down
        # the interpreter and OpenSSL would take a seventh of its time.
        os._exit(code)
    sys.exit(code)


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command line and returns its exit code (kvstore/cli/exits.py).

    If `arguments` is None, uses `sys.argv` and also sets up the standard streams. Never
    raises.
    """
    if arguments is None:
        prepare_streams()
    argv = list(sys.argv[1:] if arguments is None else arguments)
    # Otherwise gRPC's core prints warnings next to our one-line error.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    if "_KVSTORE_COMPLETE" in os.environ:
        from kvstore.cli.completion import print_completions  # noqa: PLC0415 - for Tab in a shell

        return run_reporting_errors(
            lambda: print_completions(os.environ["_KVSTORE_COMPLETE"], os.environ)
        )
    return run_reporting_errors(lambda: _run(argv))


def _run(argv: Sequence[str]) -> int:
    """Runs a command line and returns its exit code. Simple commands such as `get` first try the
    fast path, which avoids importing the client."""
    try:
        return run_fast_path(argv)
    except NeedsFullClient as problem:
        sent_write = problem.sent_write
    from kvstore.cli.run import run  # noqa: PLC0415 - slow to import

    return run(argv, sent_write=sent_write)
