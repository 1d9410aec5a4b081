"""Runs commands of the installed kvstore. Each is a fork, which saves the time of the imports.

Reads one JSON list per line: the words and the environment. Prints one JSON list per command: the
exit code, the standard output and the standard error. This file must work with every release.
"""

import gc
import json
import os
import pkgutil
import sys
import tempfile
from contextlib import suppress
from importlib import import_module

from kvstore.cli.main import main as run_command
from kvstore.errors import ConfigurationError


def import_most_modules():
    for name in ("cli", "client", "backup", "datatools", "local", "security"):
        package = import_module(f"kvstore.{name}")
        for module in pkgutil.walk_packages(package.__path__, f"kvstore.{name}."):
            with suppress(ImportError, ConfigurationError):  # it needs an extra
                import_module(module.name)
    gc.freeze()


def become_command(words, environment, streams):
    """Runs the command, and ends the process with its exit code."""
    for number, stream in enumerate(streams):
        os.dup2(stream.fileno(), number)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = ["kvstore", *words]
    code = run_command()
    sys.stderr.flush()
    os._exit(code)


def main():
    import_most_modules()
    for request in sys.stdin:
        streams = [tempfile.TemporaryFile() for _ in range(3)]  # noqa: SIM115
        if (child := os.fork()) == 0:
            become_command(*json.loads(request), streams)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        texts = []
        for stream in streams:
            with stream:
                stream.seek(0)
                texts.append(stream.read().decode(errors="replace"))
        sys.stdout.write(json.dumps([code, *texts[1:]]) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
