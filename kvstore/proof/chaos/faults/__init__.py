"""The chaos faults, one small class each, and their selection by name.

Begin with `fault.py`, the base class.
"""

from collections.abc import Sequence
from typing import Final

from kvstore.errors import ConfigurationError
from kvstore.parsing.values import split_list
from kvstore.proof.chaos.faults import (
    lasting,
    machines,
    network,
    processes,
    reshaping,
)
from kvstore.proof.chaos.faults.fault import FAULTS, Fault
from kvstore.proof.chaos.target import ChaosTarget

_DECLARING_MODULES: Final = (lasting, machines, network, processes, reshaping)
"""These fill FAULTS when they are loaded. Naming them loads them with lazy imports too."""


def parse_fault_kinds(text: str) -> tuple[type[Fault], ...]:
    """Returns the fault classes named in a list such as "kill,pause", or () for "none".

    Raises ConfigurationError for an unknown name.
    """
    if text == "none":
        return ()
    names = dict.fromkeys(split_list(text))
    for name in names:
        if name not in FAULTS:
            known = ", ".join(FAULTS)
            raise ConfigurationError(f"faults names {name!r}; it must be one of {known}, or none")
    return tuple([FAULTS[name] for name in names])


def select_fault_kinds(
    target: ChaosTarget, requested: Sequence[type[Fault]] | None
) -> tuple[type[Fault], ...]:
    """Returns the kinds to inject: `requested` or, if that is None, all that `target` allows.

    Raises ConfigurationError for the first requested kind that `target` does not allow.
    """
    if requested is None:
        return tuple([kind for kind in FAULTS.values() if _why_unsupported(target, kind) is None])
    for kind in requested:
        refusal = _why_unsupported(target, kind)
        if refusal is not None:
            raise ConfigurationError(f"fault {kind.name} cannot be injected here: {refusal}")
    return tuple(requested)


def describe_skipped_kinds(target: ChaosTarget) -> list[str]:
    """Returns sentences that say which kinds `target` does not allow, and why."""
    names: dict[str, list[str]] = {}
    for kind in FAULTS.values():
        if reason := _why_unsupported(target, kind):
            names.setdefault(reason, []).append(kind.name)
    return [f"skipping {', '.join(kinds)}: {reason}" for reason, kinds in names.items()]


def _why_unsupported(target: ChaosTarget, kind: type[Fault]) -> str | None:
    if target.nodes and len(target.nodes) < kind.nodes_min:
        return f"it needs {kind.nodes_min} nodes, and there are {len(target.nodes)}"
    return target.why_unsupported(kind.breaks)
