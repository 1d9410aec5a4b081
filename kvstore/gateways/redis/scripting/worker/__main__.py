"""Runs the scripts that arrive on standard input, until the gateway closes it."""

import os
import resource
import sys
from contextlib import suppress

from kvstore.gateways.redis.scripting.limits import PROCESS_BYTES_MAX
from kvstore.gateways.redis.scripting.messages import OUT_OF_MEMORY_STATUS
from kvstore.gateways.redis.scripting.worker.cpu_time import limit_cpu_time
from kvstore.gateways.redis.scripting.worker.interpreter import Interpreter
from kvstore.gateways.redis.scripting.worker.pipes import receive, send


def confine() -> None:
    """Limits memory, files, sockets and child processes, as a second barrier after sandbox.lua."""
    with suppress(ValueError):  # macOS has no such limit
        resource.setrlimit(resource.RLIMIT_AS, (PROCESS_BYTES_MAX, PROCESS_BYTES_MAX))
    for name in ("CORE", "FSIZE", "NOFILE", "NPROC"):
        resource.setrlimit(getattr(resource, f"RLIMIT_{name}"), (0, 0))


def main(cpu_s_max: float) -> None:
    """Runs scripts from the gateway in a loop, each with `cpu_s_max` of CPU time.

    Each script gets a new Lua state, which is prepared while the worker would be idle.
    """
    interpreter = Interpreter()
    confine()
    while True:
        request = receive()
        limit_cpu_time(cpu_s_max)
        send(*interpreter.run(*request))
        interpreter.reset()


if __name__ == "__main__":
    try:
        main(float(sys.argv[1]))
    except MemoryError:
        os._exit(OUT_OF_MEMORY_STATUS)
