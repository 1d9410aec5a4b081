"""Measures whether more nodes serve more calls, beside etcd.

Each node gets `--share` of a core from a cgroup, as if it had a slow machine of its own. That needs
root, and the cpu controller of cgroup v1 or v2. All clusters get the same callers, each with a
client of its own; listings get half of them, and transfers run for longer. A round starts
each cluster anew, in shuffled order. In every third round, the clusters of three nodes are also
measured while one node keeps a quarter of its share.

A run counts only if a node has used up its quota, and neither the load nor the host their CPU time.
Otherwise the run is repeated, for up to three attempts.

Saves a chart beside the result, as NAME.svg. If no attempt counts, a call or a cluster fails, or
you press Ctrl-C, both are saved as NAME-failed, the result says why, and the exit code is 1.

example:
  python -m benchmarks scale-out --only kvstore-3,kvstore-9 --rounds 3
"""

import argparse
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from typing import Final

from benchmarks.etcd.build import require_packages, require_recent_etcd
from benchmarks.etcd.run import shuffled_rounds
from benchmarks.scale_out.callers import KEYS, VALUE_BYTES, Run
from benchmarks.scale_out.cases import LAYOUTS, LISTING_DIVISOR, THROTTLE_FACTOR, Layout, Setting
from benchmarks.scale_out.chart import chart
from benchmarks.scale_out.clusters import (
    PERIOD_MS,
    LimitedCluster,
    Result,
    etcd_cluster,
    kvstore_cluster,
    limited,
)
from benchmarks.scale_out.tables import Results, page
from benchmarks.support import report
from benchmarks.support.cgroups import cpu_quota
from benchmarks.support.clients import ClientFailed
from benchmarks.support.conditions import CONDITIONS
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from kvstore import KVStoreError
from kvstore.cluster.partition.ranges import default_partitions

_ATTEMPTS: Final = 3
_REACTION_S: Final = 10.0
"""How long a store has to react to a throttled node, under load, before the measurement."""
_CALLERS_MIN: Final = 4


def main(arguments: Sequence[str]) -> int:
    """Runs the benchmark, and returns its exit code."""
    args = parse(arguments)
    layouts = {each.name: each for each in LAYOUTS if each.name in args.only.split(",")}
    with cpu_quota(os.getpid(), PERIOD_MS):
        pass  # exits with advice before anything has started
    about = machine_info() | {"keys": KEYS, "value_bytes": VALUE_BYTES, "period_ms": PERIOD_MS}
    about |= {name: value for name, value in vars(args).items() if name not in ("name", "only")}
    if any(each.store == "etcd" for each in layouts.values()):
        about["etcd"] = require_recent_etcd()
        require_packages()
    runner = Runner(args)
    runner.measure_rounds(layouts)
    return runner.save(about)


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    """Returns the options. Raises SystemExit."""
    names = [each.name for each in LAYOUTS]
    parser = parser_for("scale-out", __doc__)
    parser.add_argument("--rounds", type=int, default=7, help="runs of each case (7)")
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of a run (2)")
    parser.add_argument("--warm-up", type=float, default=0.8, help="seconds before a run (0.8)")
    parser.add_argument("--share", type=float, default=0.12, help="of a core, per node (0.12)")
    parser.add_argument("--callers", type=int, default=72, help="for each cluster (72)")
    parser.add_argument("--only", default=",".join(names), help="clusters (%(default)s)")
    args = parser.parse_args(arguments)
    if unknown := set(args.only.split(",")) - set(names):
        parser.error(f"there is no cluster {min(unknown)!r}; there are {', '.join(names)}")
    if min(args.rounds, args.seconds) <= 0 or args.warm_up < 0 or args.callers < _CALLERS_MIN:
        parser.error(f"give positive --rounds and --seconds, and {_CALLERS_MIN} --callers or more")
    if not 1 / PERIOD_MS <= args.share <= 1:
        parser.error(f"--share must be between {1 / PERIOD_MS} and 1")
    return args


class Runner:
    """Measures clusters, and collects their results."""

    def __init__(self, args: argparse.Namespace) -> None:
        self._args = args
        self.results: Results = {}
        self.problems: list[str] = []
        """The runs that failed, or in whose last attempt the nodes were not the limit."""
        self._repeated = 0

    def measure_rounds(self, layouts: Mapping[str, Layout]) -> None:
        """Measures each cluster in each round. If a cluster fails, continues with the next."""
        rounds = shuffled_rounds(list(layouts), self._args.rounds, "scale-out")
        for number, order in enumerate(rounds):
            for name in order:
                try:
                    self.measure(layouts[name], number)
                except (ClientFailed, KVStoreError, OSError, SystemExit) as problem:
                    self.problems.append(f"round {number + 1}, {name}: {problem}")
                    print(self.problems[-1], flush=True)
                except KeyboardInterrupt:
                    self.problems.append(f"round {number + 1}, {name}: interrupted")
                    return

    def measure(self, layout: Layout, round_number: int) -> None:
        """Starts a cluster, and makes one run of each of its cases."""
        if layout.store == "etcd":
            start = etcd_cluster(layout.nodes)
        else:
            start = kvstore_cluster(
                layout.nodes,
                layout.partitions or default_partitions(layout.nodes),
                self._args.callers,
                replicas=layout.replicas,
            )
        with limited(start, self._args.share) as cluster:
            for setting in layout.settings_in(round_number):
                self._measure_setting(cluster, layout, setting, round_number)

    def _measure_setting(
        self, cluster: LimitedCluster, layout: Layout, setting: Setting, round_number: int
    ) -> None:
        throttled = cluster.throttled(THROTTLE_FACTOR, is_leader=setting is Setting.SLOW_LEADER)
        with throttled if setting.is_throttled else nullcontext():
            for position, call in enumerate(layout.calls(setting)):
                run = self._plan(call, setting, round_number)
                if setting.is_throttled and position == 0:
                    run = replace(run, warm_up_s=_REACTION_S)
                title = ", ".join(filter(None, (layout.name, setting.value, call)))
                result = self.attempt(cluster.measure, run, f"round {round_number + 1}, {title}")
                self.results.setdefault((layout, setting, call), {})[round_number] = result

    def _plan(self, call: str, setting: Setting, round_number: int) -> Run:
        args, is_slow = self._args, call == "transfer"
        usual_divisor = LISTING_DIVISOR if call.startswith("list-") else 1
        divisor = 3 if setting is Setting.FEW_CALLERS else usual_divisor
        return Run(
            call,
            args.callers // divisor,
            # A transfer can take a second, and all callers begin theirs at the same moment.
            args.seconds * (2 if is_slow else 1),
            args.warm_up * (3 if is_slow else 1),
            seed=round_number * args.callers,
            shares_clients=setting is Setting.SHARED_CLIENTS,
        )

    def attempt(self, measure: Callable[[Run], Result], run: Run, title: str) -> Result:
        """Returns the first result of `run` in which the nodes were the limit, or else the last."""
        for attempt in range(_ATTEMPTS):
            failed_before = CONDITIONS.failed
            result = measure(run)
            if failed := CONDITIONS.failed - failed_before:
                self.problems.append(f"{title}: {failed} calls failed")
            self._repeated += attempt > 0
            print(f"{title}: {result}", flush=True)
            if result.problem is None:
                return result
        self.problems.append(f"{title}: {result.problem}")
        return result

    def save(self, about: dict[str, object]) -> int:
        """Saves the result and its chart, and returns the exit code. After a problem, both get
        another name, so that they do not replace a valid result."""
        name, tables = self._args.name.removesuffix(".md"), page(self.results)
        if self.problems:
            name += "-failed"
            tables += "\n## Failed\n\n" + "".join(f"- {each}\n" for each in self.problems)
        picture = chart(self.results, self._args.share, self._args.callers)
        (report.RESULTS / f"{name}.svg").write_text(picture, encoding="utf-8")
        report.write_report(name, "More nodes", about | {"repeated runs": self._repeated}, tables)
        return int(bool(self.problems))
