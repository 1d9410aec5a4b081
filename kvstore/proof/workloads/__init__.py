"""Workloads: operations chosen so that wrong responses can be detected. One workload per file.

`kvstore chaos` runs them on real clusters, and `kvstore simulate` on simulated ones. Begin with
`workload.py` and `session.py`. A new workload needs only a module here with a subclass of Workload.
`service.py` is the check that both commands make while a fault lasts.
"""

import logging
from importlib import import_module
from pkgutil import iter_modules
from typing import Final

from kvstore.errors import ConfigurationError
from kvstore.parsing.values import split_list
from kvstore.proof.workloads.workload import Workload

__all__ = ["WORKLOADS", "Workload", "workloads_named"]

# Workloads lose locks on purpose. Without a handler, Python would print each warning.
logging.getLogger("kvstore.client").addHandler(logging.NullHandler())

for _module in iter_modules(__path__):
    if _module.name == "mixed":
        # Seeds draw from the order of the classes. Without lazy imports, `mixed` loads this.
        import_module(f"{__name__}.watch")
    _loaded = import_module(f"{__name__}.{_module.name}")
    for _name in getattr(_loaded, "__all__", ()):
        getattr(_loaded, _name)  # resolves a lazy import

WORKLOADS: Final[dict[str, type[Workload]]] = {
    each.name: each for each in Workload.__subclasses__()
}


def workloads_named(text: str) -> tuple[str, ...]:
    """Parses a list such as "register,bank". Raises ConfigurationError if empty or unknown."""
    names = tuple(dict.fromkeys(split_list(text)))
    for name in names:
        if name not in WORKLOADS:
            known = ", ".join(WORKLOADS)
            raise ConfigurationError(f"workload names {name!r}; it must be one of {known}")
    if not names:
        raise ConfigurationError("workload names none; give at least one workload")
    return names
