"""Packet filters, and the iptables rules that apply them. Runs nothing."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from kvstore.proof.chaos.mesh import CLIENTS, SenderReceiver


@dataclass(frozen=True, slots=True)
class PacketFilter:
    """What happens to the packets of one direction, as the end of an iptables rule."""

    rule: str


CUT: Final = PacketFilter("-j DROP")
# Skips RST packets: rejecting one would drop it before it takes effect.
RESET: Final = PacketFilter("-p tcp ! --tcp-flags RST RST -j REJECT --reject-with tcp-reset")


def loss(share: float) -> PacketFilter:
    """Returns a filter that drops `share` (0 to 1) of the packets, at random."""
    return PacketFilter(f"-m statistic --mode random --probability {share} -j DROP")


def black_hole(mtu: int = 1400) -> PacketFilter:
    """Returns a filter that drops packets of over `mtu` bytes, and tells nobody."""
    return PacketFilter(f"-m length --length {mtu + 1}:65535 -j DROP")


def filtering_host(pair: SenderReceiver) -> str:
    """Returns the host whose rules filter the packets of `pair`.

    That is the receiver, so that the sender's kernel believes that it has sent them. Only packets
    to the clients are filtered at the sender, so that this machine's own rules stay untouched.
    """
    sender, receiver = pair
    return sender if receiver == CLIENTS else receiver


def ruleset(
    host: str, active: Iterable[tuple[SenderReceiver, PacketFilter]], addresses: Mapping[str, str]
) -> str:
    """Returns the input for `iptables-restore` that gives `host` its share of `active`."""
    rules = [
        f"-A OUTPUT -d {addresses[CLIENTS]} {packet_filter.rule}"
        if receiver == CLIENTS
        else f"-A INPUT -s {addresses[sender]} {packet_filter.rule}"
        for (sender, receiver), packet_filter in active
        if filtering_host((sender, receiver)) == host
    ]
    return "\n".join(("*filter", *rules, "COMMIT", ""))
