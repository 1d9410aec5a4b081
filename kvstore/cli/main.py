"""The entry point of the kvstore command."""

import gc
import os
import sys
from collections.abc import Sequence

try:
    from kvstore.cli.exits import run_reporting_errors
    from kvstore.console.printing import Messages, prepare_streams
except KeyboardInterrupt:  # Ctrl-C during imports exits as in `run_reporting_errors`
    exec("")  # noqa: S102 - see there
    sys.exit(130)

_YOUNG_OBJECTS_MAX = 100_000
"""More than a command's imports create. Those objects stay alive, so a collection is futile.

`releasing_memory` collects sooner if a command's garbage takes much memory.
"""


def run_process() -> None:
    """Runs the process's command line and exits. The entry point of `kvstore`.

    `python -m kvstore` calls `main` instead, which does not exit, because a profiler or
    `runpy` may need to continue afterwards.
    """
    code = main()
    gc.freeze()  # or the exit would search all modules for garbage, several times
    sys.exit(code)


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command line and returns its exit code (kvstore/cli/exits.py).

    If `arguments` is None, uses `sys.argv` and also sets up the standard streams and the garbage
    collector. Never raises.
    """
    if arguments is None:
        gc.set_threshold(_YOUNG_OBJECTS_MAX)
        prepare_streams()
    argv = list(sys.argv[1:] if arguments is None else arguments)
    # Otherwise gRPC's core prints warnings next to our one-line error.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    if "_KVSTORE_COMPLETE" in os.environ:
        from kvstore.cli.completion import print_completions  # noqa: PLC0415 - for Tab in a shell

        return run_reporting_errors(
            lambda: print_completions(os.environ["_KVSTORE_COMPLETE"], os.environ)
        )
    try:
        return run_reporting_errors(lambda: _run(argv))
    finally:
        Messages.are_json = False


def _run(argv: Sequence[str]) -> int:
    from kvstore.cli.run import run  # noqa: PLC0415 - after the collector is set up

    return run(argv)
