"""Checks that simulations are deterministic: runs seeds in two processes and compares the traces.

    python -m tools.same_traces --seeds 200
    python -m tools.same_traces --seeds 200 --against build/compiled/venv/bin/python

The processes hash strings differently (PYTHONHASHSEED). With --against, the second process runs in
another environment, to check that the compiled build does the same as the interpreted one, event by
event. Exits with code 1 if a seed has two different traces or violates an invariant.
"""

import argparse
import os
import subprocess
import sys
from collections.abc import Sequence
from typing import Final

HASH_SEEDS: Final = ("1", "4711")
_CHILD: Final = """
import sys
from kvstore.proof.simulation.campaign import Task, run_task
profile, first, last = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
for seed in range(first, last):
    report = run_task(Task(seed, profile))
    broken = "" if report.failure is None else f" breaks: {report.failure.invariant}"
    print(f"{report.hash} {report.events}{broken}", flush=True)
"""


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the comparison, and returns the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seeds", type=int, default=200, help="number of seeds (200)")
    parser.add_argument("--from", type=int, default=0, dest="first", help="first seed (0)")
    parser.add_argument("--profile", default="everything", help="fault profile (everything)")
    parser.add_argument("--against", default=sys.executable, help="second Python (this one)")
    args = parser.parse_args(arguments)
    seeds = range(args.first, args.first + args.seeds)
    children = [
        start(python, hash_seed, args.profile, seeds)
        for python, hash_seed in zip((sys.executable, args.against), HASH_SEEDS, strict=True)
    ]
    try:
        return compare(children, seeds)
    except KeyboardInterrupt:
        return 130
    finally:
        for child in children:
            child.kill()
            child.wait()


def start(python: str, hash_seed: str, profile: str, seeds: range) -> subprocess.Popen[str]:
    """Starts a process that runs `seeds` and prints a line for each: the hash of the trace, its
    number of events, and the violated invariant, if any."""
    return subprocess.Popen(
        # -P: sources in the working directory would shadow the installed package.
        (python, "-P", "-c", _CHILD, profile, str(seeds.start), str(seeds.stop)),
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        stdout=subprocess.PIPE,
        text=True,
    )


def compare(children: Sequence[subprocess.Popen[str]], seeds: range) -> int:
    """Compares the output of both processes seed by seed, and returns the exit code."""
    events = 0
    for count, seed in enumerate(seeds, 1):
        lines = [(child.stdout.readline() if child.stdout else "").strip() for child in children]
        if lines[0] != lines[1] or not lines[0] or "breaks" in lines[0]:
            print(f"seed {seed}: {lines[0] or 'no output'} and {lines[1] or 'no output'}")
            return 1
        events += int(lines[0].split()[1])
        if count % 20 == 0 or count == len(seeds):
            print(f"{count} of {len(seeds)} seeds are the same, {events:,} events", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
