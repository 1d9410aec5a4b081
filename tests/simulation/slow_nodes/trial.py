"""Runs one seed of lasting faults, with or without the voluntary handovers of leadership."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import cycle
from random import Random

import pytest

from kvstore import KVStoreError
from kvstore.proof.simulation.clients.prober import key_in
from kvstore.replica.host import Host
from tests.simulation.survival.operator import an_operator

SETTLE_S = 12.0
"""Links are measured for ten seconds before they are judged."""
FAULTS_S = 30.0
"""How long the last fault lasts."""
SEVERITIES = {
    "slow disk": (0.15, 0.4, 1.0, 1.9),
    "slow CPU": (0.01, 0.02, 0.03),
    "lossy link": (0.05, 0.2),
    "distant link": (0.15, 0.25),  # each way; with a round trip of 0.6 s, no election succeeds
    "cut link": (0,),
    "stop": (0,),
    "kill": (0,),
}
_KINDS = ["slow disk"] * 2 + ["slow CPU"] * 2 + ["lossy link", "distant link", "cut link"]


@dataclass(frozen=True)
class Fault:
    kind: str
    node: int
    severity: float = 0
    after_s: float = 0
    """The time since the previous fault."""

    def inject(self, site):
        machine, network = site.machines[self.node], site.cluster.network
        if self.kind == "slow disk":
            machine.disk_speed.added_s = self.severity
        elif self.kind == "slow CPU":
            machine.cpu.share = self.severity
        elif self.kind == "stop":
            machine.stop()
        elif self.kind == "kill":
            machine.kill()
        elif self.kind == "cut link":
            other = site.machines[self.node - 1]
            network.cut(machine.name, other.name)
            network.cut(other.name, machine.name)
        elif self.kind == "cut inbound":
            for other in site.others(machine):
                network.cut(other.name, machine.name)
        else:
            setting = "packet_loss" if self.kind == "lossy link" else "added_delay_s"
            for other in site.others(machine):
                network.impair((machine.name, other.name), **{setting: self.severity})
                network.impair((other.name, machine.name), **{setting: self.severity})


@dataclass(frozen=True)
class Scenario:
    seed: int
    nodes: int
    is_busy: bool
    faults: tuple[Fault, ...]


def draw(seed):
    random = Random(seed)
    nodes, kinds = random.choice([3, 3, 5]), [random.choice(_KINDS)]
    if random.random() < 0.75:
        kinds.append(random.choice([*_KINDS, *["stop", "kill"] * 3]))
    random.shuffle(kinds)
    victims = random.sample(range(nodes), len(kinds))
    if not {"stop", "kill"}.intersection(kinds) and random.random() < 0.2:
        victims = victims[:1] * len(kinds)
    faults = tuple(
        Fault(kind, node, random.choice(SEVERITIES[kind]), random.choice([0, 3, 8, 20]) * position)
        for position, (kind, node) in enumerate(zip(kinds, victims, strict=True))
    )
    return Scenario(seed, nodes, random.random() < 0.7, faults)


@dataclass
class Service:
    """What the callers of one kind of call have seen."""

    served: int = 0
    failed: int = 0
    gap_s: float = 0.0
    """The longest time for which a caller tried without success."""


@dataclass
class Outcome:
    reads: Service = field(default_factory=Service)
    writes: Service = field(default_factory=Service)


def keys_of(partitions):
    return [key_in(each, partitions, b"key/") for each in range(partitions)]


async def write_in_turn(kv, keys, pause_s):
    for key in cycle(keys):
        with suppress(KVStoreError):
            await kv.put(key, "x")
        await asyncio.sleep(pause_s)


async def keep_calling(call, service, pause_s, random, is_over):
    clock = asyncio.get_running_loop().time
    since_s = clock()
    while not is_over():
        try:
            await call()
        except KVStoreError:
            service.failed += 1
            await asyncio.sleep(0.1)
            continue
        service.served += 1
        service.gap_s = max(service.gap_s, clock() - since_s)
        await asyncio.sleep(random.uniform(0, 2 * pause_s))
        since_s = clock()
    service.gap_s = max(service.gap_s, clock() - since_s)


def forbid_handovers(patch):
    """Leaves only the transfers of a node that stops."""
    transfer = Host.transfer_leadership

    def transfer_if_stopping(host, group, to):
        if host in stopping:
            transfer(host, group, to)

    stopping = []
    patch.setattr(Host, "transfer_leadership", transfer_if_stopping)
    patch.setattr(Host, "step_down", lambda _host, _group: None)
    return stopping


def run(scenario, *, reacts):
    partitions, outcome, is_over = scenario.nodes + 1, Outcome(), False
    settings = {"partitions": partitions, "commit_log_segment_bytes": 1 << 20}
    with (
        an_operator("abcde"[: scenario.nodes], scenario.seed, **settings) as operator,
        pytest.MonkeyPatch.context() as patch,
    ):
        site, random = operator.site, Random(scenario.seed)
        site.wait(SETTLE_S)
        stopping = [] if reacts else forbid_handovers(patch)
        reader, writer, pause_s = site.program(), site.program(), 0.25 if scenario.is_busy else 4.0
        callers = [
            program.start(keep_calling(call, service, pause_s, random, lambda: is_over))
            for key in keys_of(partitions)
            for program, service, call in (
                (reader, outcome.reads, lambda key=key: reader.kv.get(key)),
                (writer, outcome.writes, lambda key=key: writer.kv.put(key, "x")),
            )
        ]
        site.wait(2)
        for fault in scenario.faults:
            site.wait(fault.after_s)
            if fault.kind == "stop":
                stopping.append(site.machines[fault.node].host)
            fault.inject(site)
        site.wait(FAULTS_S)
        is_over = True
        site.until(lambda: all(each.done() for each in callers))
    return outcome
