"""A build hook that corrects mypyc's C runtime, in the build's own environment.

Compiled code passes an exception on to the coroutine that it awaits as `throw(type, value,
traceback)`, which Python has deprecated. So where warnings are errors, as in many test suites,
a cancellation would turn into a DeprecationWarning. This hook makes it `throw(value)`.
"""

from pathlib import Path
from typing import Any, Final

import mypyc
from hatchling.builders.hooks.plugin.interface import BuildHookInterface

_DEPRECATED: Final = "PyObject_CallFunctionObjArgs(_m, type, value, traceback, NULL)"
_CURRENT: Final = "PyObject_CallOneArg(_m, value)"


class PatchMypyc(BuildHookInterface):  # type: ignore[misc]
    """Runs before the hook that compiles. `make test-wheel` fails if the warning returns."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Replaces the deprecated call, if this release of mypyc still has it."""
        source = Path(mypyc.__path__[0], "lib-rt", "misc_ops.c")
        source.write_text(source.read_text("utf-8").replace(_DEPRECATED, _CURRENT), "utf-8")
