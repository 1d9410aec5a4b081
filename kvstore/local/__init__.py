"""Clusters of real node processes on this machine, for development, demonstrations and tests.

Start with `LocalCluster` in `cluster`. Names are imported on first use, because commands need
`kvstore.local.health` and `kvstore.local.state` even on platforms that cannot run nodes.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from kvstore.local.cluster import LocalCluster, NodeReport
    from kvstore.local.processes import ProcessState
    from kvstore.local.state import Place

__all__ = ["LocalCluster", "NodeReport", "Place", "ProcessState"]

_DEFINING_MODULES: Final = {
    "LocalCluster": "kvstore.local.cluster",
    "NodeReport": "kvstore.local.cluster",
    "Place": "kvstore.local.state",
    "ProcessState": "kvstore.local.processes",
}


def __getattr__(name: str) -> Any:
    if name not in _DEFINING_MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_DEFINING_MODULES[name]), name)
