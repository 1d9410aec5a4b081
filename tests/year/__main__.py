"""Runs a year: `python -m tests.year short|full FOLDER`. The folder keeps the logs."""

import asyncio
import os
import signal
import sys
from pathlib import Path

from tests.year import clock
from tests.year.run import PLANS
from tests.year.year import run_year


def main() -> None:
    plan, folder = PLANS[sys.argv[1]], Path(sys.argv[2]).absolute()
    if not clock.is_prepared():
        folder.mkdir(parents=True, exist_ok=True)
        os.execve(sys.executable, sys.orig_argv, clock.prepare_environment(folder))
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stops the children too
    asyncio.run(run_year(plan, folder))


main()
