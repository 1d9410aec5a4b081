"""Times each feature through each interface, beside the peer that a user would pick.

One caller makes one call at a time, at a small and at a large size:

  redis     Redis commands beside one Valkey that syncs every write. Collections have 10 or
            20,000 elements, and a call on many keys or elements names 10 or 1,000.
  http      The HTTP gateway beside etcd's JSON gateway, with 10 or 1,000 keys. A transaction
            puts 10 or 100 keys.
  commands  Whole commands, such as get, import, restore, copy and edit, beside etcdctl and
            valkey-cli, with 10 or 50,000 keys.

kvstore and etcd have three nodes each. After a warm-up, each round runs all cases in a new order,
and the two sides of a case one after the other, in random order. The result has the medians.

The Python client is left out: `python -m benchmarks etcd --only everyday` measures its calls.
"""

import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final

from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from benchmarks.wide import command_cases, http_cases, redis_cases
from benchmarks.wide.timing import Interface, Pair, Timing

INTERFACES: Final = {
    "redis": redis_cases.INTERFACE,
    "http": http_cases.INTERFACE,
    "commands": command_cases.INTERFACE,
}
_SIZES: Final = ("small", "large")
_PACKAGES: Final = {
    "etcd": "Debian's etcd-server",
    "etcdctl": "Debian's etcd-client",
    "valkey-server": "conda-forge's valkey-server",
    "valkey-cli": "conda-forge's valkey-server",
}
_DETAILS: Final = (
    *("case", "size", "ms", "the peer's ms", "ratio", "range"),
    *("CPU ms of the nodes", "of the gateway or command"),
)


@dataclass
class Runs:
    """The runs of one case at one size, by round."""

    peer: str
    ours: list[Timing] = field(default_factory=list)
    theirs: list[Timing] = field(default_factory=list)

    @property
    def ratios(self) -> list[float]:
        """For each round, how many times as long kvstore took as the peer."""
        pairs = zip(self.ours, self.theirs, strict=True)
        return [ours.elapsed_ms / theirs.elapsed_ms for ours, theirs in pairs]


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    cases = [name for interface in INTERFACES.values() for name in interface.cases]
    parser = parser_for("wide", __doc__)
    parser.add_argument("--only", help=f"interfaces or cases, with commas: {', '.join(cases)}")
    parser.add_argument("--size", choices=_SIZES, help="run only this size")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each case (3)")
    args = parser.parse_args(arguments)
    only = set(args.only.split(",") if args.only else INTERFACES)
    if unknown := only - {*INTERFACES, *cases}:
        parser.error(f"--only: no interface or case is called {', '.join(sorted(unknown))}")
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    if args.size and args.name == "wide":
        args.name = "wide-partial"
    chosen = [
        (interface, names)
        for title, interface in INTERFACES.items()
        if (names := [name for name in interface.cases if only & {title, name}])
    ]
    versions = _versions(program for interface, _ in chosen for program in interface.programs)
    about = machine_info() | versions | {"rounds": args.rounds}
    results: dict[str, dict[str, Runs]] = {}
    for interface, names in chosen:
        for size in [args.size] if args.size else _SIZES:
            print(f"{size}: {', '.join(names)}", file=sys.stderr)
            for name, runs in _measure(interface, names, size, args.rounds).items():
                results.setdefault(name, {})[size] = runs
    write_report(args.name, "Features in breadth", about, tables(results))


def _versions(programs: Iterable[str]) -> dict[str, object]:
    """Returns the versions of `programs`. Ends the benchmark if any is missing."""
    needed = dict.fromkeys(programs)
    if missing := [f"{each} ({_PACKAGES[each]})" for each in needed if not shutil.which(each)]:
        raise SystemExit(f"not on the PATH: {', '.join(missing)}. Install that, or use --only")
    lines = {each: (each, "version" if each == "etcdctl" else "--version") for each in needed}
    return {
        program: subprocess.check_output(line, text=True).splitlines()[0]
        for program, line in lines.items()
    }


def _measure(interface: Interface, names: Sequence[str], size: str, rounds: int) -> dict[str, Runs]:
    with (
        TemporaryDirectory() as folder,
        interface.start(Path(folder), interface.sizes[size]) as stores,
    ):
        return compare({name: interface.cases[name](stores) for name in names}, rounds, Random())


def compare(pairs: Mapping[str, Pair], rounds: int, random: Random) -> dict[str, Runs]:
    """Warms both sides of each case up, and then runs them in turn, in shuffled rounds."""
    for pair in pairs.values():
        pair.ours()
        pair.theirs()
    results = {name: Runs(pair.peer) for name, pair in pairs.items()}
    for _ in range(rounds):
        for name in random.sample(list(pairs), len(pairs)):
            pair, runs = pairs[name], results[name]
            for run, timings in random.sample(
                [(pair.ours, runs.ours), (pair.theirs, runs.theirs)], 2
            ):
                timings.append(run())
    return results


def tables(results: Mapping[str, Mapping[str, Runs]]) -> str:
    """Returns a table of the median ratios, and one with the details, by case and size."""
    summary, details = [], []
    for name, by_size in results.items():
        ratios = {size: _number(median(runs.ratios)) for size, runs in by_size.items()}
        peer = next(iter(by_size.values())).peer
        summary.append((f"`{name}`", peer, *(ratios.get(size, "") for size in _SIZES)))
        for size, runs in by_size.items():
            elapsed, *cpu = (_number(median(each)) for each in zip(*runs.ours, strict=True))
            theirs = _number(median(each.elapsed_ms for each in runs.theirs))
            spread = f"{_number(min(runs.ratios))} to {_number(max(runs.ratios))}"
            details.append((f"`{name}`", size, elapsed, theirs, ratios[size], spread, *cpu))
    heads = ("times as long as the peer", "peer", *_SIZES)
    return f"{markdown_table(heads, summary)}\n{markdown_table(_DETAILS, details)}"


def _number(value: float) -> str:
    return f"{value:,.{0 if value >= 9.95 else 1 if value >= 0.995 else 2}f}"
