"""Programs written for 0.5.0 give the results that they gave then, without a warning."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore import LocalCluster
from tests.compat.released import V0_5

ROOT = Path(__file__).parents[2]


@pytest.mark.process
def test_programs_of_a_release_keep_their_results() -> None:
    with LocalCluster(nodes=1, partitions=4) as cluster:
        run = subprocess.run(
            [sys.executable, "-W", "error", "-m", "tests.compat.programs", cluster.endpoints],
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=240,
            check=False,
        )

    # A warning in a finalizer or another thread shows only on standard error.
    assert (run.returncode, run.stderr) == (0, "")
    assert json.loads(run.stdout) == V0_5.read("programs")
