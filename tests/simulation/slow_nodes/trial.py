"""Runs one seed of lasting faults, with one of three policies for handing leaderships over."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import cycle
from random import Random
from statistics import mean

import pytest

from kvstore import KVStoreError, Stale
from kvstore.client.admin.status import ClusterStatus
from kvstore.proof.simulation.clients.prober import key_in
from kvstore.server.control import fitness_guard
from kvstore.server.control.candidates import transfer_candidates
from kvstore.server.replica.host import Host
from tests.simulation.careless.site import edit
from tests.simulation.survival.operator import an_operator

SETTLE_S = 12.0
"""Links are measured for ten seconds before they are judged."""
FAULTS_S = 30.0
"""How long the last fault lasts."""
CHANGE_AFTER_S = 5.0
STEADY_S = 10.0
"""Latency is measured for this long at the end, when the reactions are over."""
READS = {"linearizable": "linearizable", "session": "session", "stale": Stale(5)}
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
    reads: str = "linearizable"
    change: str = ""
    """What the operator does after the last fault: "join", "heavy join", "drain" or nothing."""
    replicas: int = 3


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
    is_busy, reads = random.random() < 0.7, random.choice(["linearizable", *READS])
    changes = ["join", "heavy join", *["drain"] * 2 * (nodes > 3)]
    change = random.choice(changes) if random.random() < 0.3 else ""
    return Scenario(seed, nodes, is_busy, faults, reads, change)


@dataclass
class Service:
    """What the callers of one kind of call have seen."""

    served: int = 0
    failed: int = 0
    gap_s: float = 0.0
    """The longest time for which a caller tried without success."""
    times_s: list[float] = field(default_factory=list)
    """How long each call took, whether or not it succeeded."""

    @property
    def latency_s(self):
        return mean(self.times_s or [0.0])


@dataclass
class Outcome:
    reads: Service = field(default_factory=Service)
    writes: Service = field(default_factory=Service)
    handovers: list[int] = field(default_factory=list)
    """The group of each voluntary handover that a node has begun."""
    status: ClusterStatus | None = None
    """The status at the end, if any node has responded."""
    preferred_leaders: list[int] = field(default_factory=list)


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
        began_s = clock()
        try:
            await call()
        except KVStoreError:
            service.failed += 1
            service.times_s.append(clock() - began_s)
            await asyncio.sleep(0.1)
            continue
        service.served += 1
        service.times_s.append(clock() - began_s)
        service.gap_s = max(service.gap_s, clock() - since_s)
        await asyncio.sleep(random.uniform(0, 2 * pause_s))
        since_s = clock()
    service.gap_s = max(service.gap_s, clock() - since_s)


def impose(policy, patch, handovers):
    """Imposes a policy of handovers, and returns a list for the hosts that are stopping.

    The policy "built" changes nothing. "never" leaves only the transfers of a node that stops.
    With "always", a slow node hands over to any willing voter, whatever the others are like.
    """

    def regulated(act):
        def regulate(host, group, *arguments):
            if host not in stopping:
                handovers.append(group)
            if policy != "never" or (host in stopping and arguments):
                act(host, group, *arguments)

        return regulate

    stopping = []
    patch.setattr(Host, "transfer_leadership", regulated(Host.transfer_leadership))
    patch.setattr(Host, "step_down", regulated(Host.step_down))
    if policy == "always":
        patch.setattr(fitness_guard, "voluntary_candidates", transfer_candidates)
    return stopping


async def drain(kv, node):
    while True:
        with suppress(KVStoreError):
            return await kv.reshape("drain", node)
        await asyncio.sleep(1)


def reshape(operator, scenario):
    """Starts the scenario's change. The drained node is the victim of the first fault."""
    site = operator.site
    if scenario.change == "drain":
        operator.admin.start(drain(operator.kv, site.machines[scenario.faults[0].node].name))
    elif scenario.change:
        machine = site.add_machine()
        edit(machine, zone="z", weight=3 if scenario.change == "heavy join" else 1)
        machine.start()


def start_callers(site, scenario, outcome, is_over):
    """Starts a reader and a writer for each partition."""
    random, level = Random(scenario.seed), READS[scenario.reads]
    reader, writer, pause_s = site.program(), site.program(), 0.25 if scenario.is_busy else 4.0
    return [
        program.start(keep_calling(call, service, pause_s, random, is_over))
        for key in keys_of(scenario.nodes + 1)
        for program, service, call in (
            (reader, outcome.reads, lambda key=key: reader.kv.get(key, consistency=level)),
            (writer, outcome.writes, lambda key=key: writer.kv.put(key, "x")),
        )
    ]


def run(scenario, policy="built"):
    outcome, is_over, zones = Outcome(), False, "abcde"[: scenario.nodes]
    settings = {"partitions": scenario.nodes + 1, "commit_log_segment_bytes": 1 << 20}
    with (
        an_operator(zones, scenario.seed, replicas=scenario.replicas, **settings) as operator,
        pytest.MonkeyPatch.context() as patch,
    ):
        site = operator.site
        site.wait(SETTLE_S)
        stopping = impose(policy, patch, outcome.handovers)
        callers = start_callers(site, scenario, outcome, lambda: is_over)
        site.wait(2)
        for fault in scenario.faults:
            site.wait(fault.after_s)
            if fault.kind == "stop":
                stopping.append(site.machines[fault.node].host)
            fault.inject(site)
        site.wait(CHANGE_AFTER_S)
        reshape(operator, scenario)
        site.wait(FAULTS_S - CHANGE_AFTER_S - STEADY_S)
        outcome.reads.times_s.clear()
        outcome.writes.times_s.clear()
        site.wait(STEADY_S)
        is_over = True
        site.until(lambda: all(each.done() for each in callers))
        with suppress(KVStoreError):
            outcome.status = operator.status()
            partitions = site.cluster.newest_map().partitions
            outcome.preferred_leaders = [info.preferred_leader for info in partitions]
    return outcome
