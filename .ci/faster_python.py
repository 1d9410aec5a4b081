"""Prints the path of the system's Python, if the checks should use it instead of this interpreter.

Distributions build Python with profile-guided optimization, which runs the tests up to 1.5 times as
fast as a default build from source, such as pyenv's. Debian does not record that in `sysconfig`.
"""

import os
import subprocess
import sys
import sysconfig

SYSTEM = "/usr/bin/python3"
# The same version, with all that virtual environments and C extensions need.
CAN_REPLACE = f"""
import ensurepip, os, sys, sysconfig
assert sys.version_info[:2] == {sys.version_info[:2]}
assert os.path.exists(sysconfig.get_path("include") + "/Python.h")
"""


def system_is_better() -> bool:
    """Whether this interpreter is an unoptimized build that the system's Python can replace."""
    is_optimized = "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    if is_optimized or sys.base_prefix == "/usr" or not os.path.exists(SYSTEM):
        return False
    probe = [SYSTEM, "-Ic", CAN_REPLACE]
    return subprocess.call(probe, stderr=subprocess.DEVNULL) == 0  # noqa: S603


if __name__ == "__main__" and system_is_better():
    sys.stdout.write(SYSTEM)
