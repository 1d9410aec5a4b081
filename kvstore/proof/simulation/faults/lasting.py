"""Faults that last. Each hurts one node, so the cluster must keep serving (../lasting.py)."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kvstore.proof.simulation.faults.context import FaultContext, Undo, cut_links, links_between

LastingFault = Callable[[FaultContext, str, list[str]], Undo]
"""Starts a fault, given the names of its victim and of all client machines."""

_LOSSES: Final = (0.05, 0.2, 0.2)
_ROUND_TRIP_S: Final = 0.3


def _impair(context: FaultContext, victim: str, clients: list[str], **faults: Any) -> Undo:
    """Gives all links of `victim` the `faults`, which are keywords of `SimulatedNetwork.impair`."""
    network = context.cluster.network
    others = [name for name in (*context.cluster.machines, *clients) if name != victim]
    links = links_between([victim], others)
    for link in links:
        network.impair(link, **faults)

    def restore() -> None:
        for link in links:
            network.impair(link)

    return restore


def _lose_packets(context: FaultContext, victim: str, clients: list[str]) -> Undo:
    return _impair(context, victim, clients, packet_loss=context.random.choice(_LOSSES))


def _block_route(context: FaultContext, victim: str, clients: list[str]) -> Undo:
    return cut_links(context, links_between([victim], clients))


def _vanish(context: FaultContext, victim: str, _clients: list[str]) -> Undo:
    node = context.cluster.machines[victim]
    node.crash()
    return node.start


LASTING_FAULTS: Final[dict[str, LastingFault]] = {
    "loss": _lose_packets,
    "black hole": partial(_impair, is_black_hole=True),
    "delay": partial(_impair, added_delay_s=_ROUND_TRIP_S / 2),
    "blocked route": _block_route,
    "vanish": _vanish,
}
"""All lasting faults by name. `kvstore chaos` has the same ones."""
