"""With Python 3.15's lazy imports, a module is loaded only when its name is used."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.process

REGISTRIES = """
from kvstore.proof.chaos.faults import FAULTS
from kvstore.proof.simulation.faults import FAULT_KINDS, PROFILES
from kvstore.proof.workloads import WORKLOADS
print([*FAULTS], [*FAULT_KINDS], [*WORKLOADS], PROFILES)
"""
MESSAGES = """
import importlib, pkgutil, sys
for package in ("kvstore.generated.kvstore.v1", "kvstore.generated.cluster.v1"):
    modules = pkgutil.iter_modules(importlib.import_module(package).__path__, f"{package}.")
    for name in sorted((each.name for each in modules), reverse=sys.argv[1] == "reverse"):
        print(importlib.import_module(name).__name__)
"""
CLIENT = """
import sys
from kvstore import Client
with Client(sys.argv[1], timeout_s=30) as kv:
    kv.put("lazy/a", "1")
    kv.run(lambda txn: [txn.increment(f"lazy/{name}", 0) for name in "abc"])
    with kv.lock("lazy-lock"):
        print(list(kv.scan(prefix="lazy/")))
"""


def printed(mode, *arguments):
    variables = os.environ | {"PYTHON_LAZY_IMPORTS": mode}
    return subprocess.check_output([sys.executable, "-W", "error", *arguments], env=variables)


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python 3.15")
def test_programs_get_the_same_results_with_lazy_imports(cluster):
    for arguments in (
        ("-c", REGISTRIES),
        ("-c", MESSAGES, "forward"),
        ("-c", MESSAGES, "reverse"),
        ("-c", CLIENT, cluster.endpoints),
        ("-m", "kvstore", "--endpoints", cluster.endpoints, "scan", "--prefix", "lazy/"),
    ):
        assert printed("all", *arguments) == printed("normal", *arguments) != b""
