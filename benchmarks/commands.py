"""How long `kvstore get`, `put` and `delete` take as whole processes, beside `python -c pass`.

    python -m benchmarks.commands [--rounds N]

Three nodes on this machine. Each round runs the bare interpreter before every command, and the
table has the medians of these ratios, by the wall clock.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from benchmarks.report import markdown_table, middle
from kvstore import LocalCluster

COMMANDS: Final = (
    "put key value",
    "put key -",
    "put key value --ttl 30m",
    "get key",
    "get key --output json",
    "delete key",
    "put key value --if-absent",
)


def main(arguments: Sequence[str] | None = None) -> None:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n", maxsplit=1)[0])
    parser.add_argument("--rounds", type=int, default=21, help="(21)")
    rounds = parser.parse_args(arguments).rounds
    program = str(Path(sys.executable).with_name("kvstore"))
    pairs: dict[str, list[tuple[float, float]]] = {each: [] for each in COMMANDS}
    with LocalCluster(nodes=3) as cluster:
        environment = os.environ | {"KVSTORE_ENDPOINTS": cluster.endpoints}
        for _ in range(rounds):
            for command, found in pairs.items():
                bare_s = _took_s((sys.executable, "-c", "pass"), environment)
                found.append((_took_s((program, *command.split()), environment), bare_s))
    rows = [
        (
            f"`kvstore {command}`",
            f"{middle([1000 * took_s for took_s, _ in found]):.0f}",
            f"{middle([took_s / bare_s for took_s, bare_s in found]):.1f}",
        )
        for command, found in pairs.items()
    ]
    print(markdown_table(("", "ms", "times `python -c pass`"), rows))


def _took_s(line: Sequence[str], environment: Mapping[str, str]) -> float:
    began_s = time.perf_counter()
    subprocess.run(line, input=b"value", stdout=subprocess.DEVNULL, env=environment, check=True)
    return time.perf_counter() - began_s


if __name__ == "__main__":
    main()
