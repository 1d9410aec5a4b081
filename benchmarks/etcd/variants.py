"""The builds and layouts of kvstore that the comparison with etcd measures."""

import argparse
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.support.local import gather_leaders, run_with, spread_leaders
from kvstore import LocalCluster
from kvstore.cluster.partition.ranges import default_partitions
from kvstore.local import Place
from kvstore.local.plan import HOST

_NODES: Final = ("n1", "n2", "n3")
_DESCRIBE: Final = """
from importlib.metadata import version
from platform import python_version
from kvstore.system.machine import installed_build
print(f"{version('kvstore')}, {installed_build()}, Python {python_version()}")
"""


@dataclass(frozen=True, slots=True)
class Variant:
    """One way to run three kvstore nodes. Settings that are not named here have their defaults."""

    name: str
    python: str = sys.executable
    """The interpreter whose installation of kvstore runs the nodes and the Python clients."""
    partitions: int = default_partitions(len(_NODES))
    gathers_leaders: bool = False

    def describe(self) -> str:
        """Returns the release, the build and the layout. Raises SystemExit without a kvstore."""
        line = (self.python, "-P", "-c", _DESCRIBE)
        finished = subprocess.run(line, capture_output=True, text=True, check=False)
        if finished.returncode:
            reason = finished.stderr.strip().rpartition("\n")[2]
            raise SystemExit(f"install kvstore 0.7.0 or later for {self.python}: {reason}")
        leaders = "on one node" if self.gathers_leaders else "spread"
        return f"{finished.stdout.strip()}; partitions: {self.partitions}; leaders: {leaders}"

    @contextmanager
    def cluster(self, folder: Path) -> Iterator[LocalCluster]:
        """Runs an empty cluster in `folder`, with its leaders in place."""
        places = dict.fromkeys(_NODES, Place(HOST, run_with(self.python)))
        with LocalCluster(
            len(_NODES), partitions=self.partitions, data_dir=folder, places=places
        ) as cluster:
            # Callers in Go have more connections to the first node than to the others.
            if self.gathers_leaders:
                gather_leaders(cluster, _NODES[-1])
            else:
                spread_leaders(cluster)
            yield cluster


DEFAULT: Final = Variant("kvstore")
LAYOUTS: Final = (
    Variant("gathered", gathers_leaders=True),
    Variant("one-partition", partitions=1, gathers_leaders=True),
)


def parse_build(text: str) -> Variant:
    """Returns the variant for the argument NAME=PYTHON[:PARTITIONS]. Raises
    ArgumentTypeError."""
    name, _, python = text.partition("=")
    partitions = DEFAULT.partitions
    if (count := python.rpartition(":")[2]).isdecimal():
        python, partitions = python.removesuffix(f":{count}"), int(count)
    if not name or not python or {",", "/"} & set(name):
        raise argparse.ArgumentTypeError("write NAME=PYTHON, such as 0.7.0=/opt/old/bin/python")
    if os.environ.get("PYTHONPATH"):
        raise argparse.ArgumentTypeError("unset PYTHONPATH, which can hide that installation")
    found = shutil.which(os.path.expanduser(python))
    if found is None:
        raise argparse.ArgumentTypeError(f"there is no program {os.path.abspath(python)}")
    # A resolved link would leave its environment.
    return Variant(name, os.path.abspath(found), partitions)
