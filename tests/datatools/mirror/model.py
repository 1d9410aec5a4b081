"""A model of two clusters, A and B, and a search of all orders in which commands can act on them.

A command is a generator that yields its steps (model_commands.py). Each step is one atomic call to
one partition. A command that stalls takes its next step later, and one that dies never does. A
program writes once to each cluster, at any moment at which the cluster is no standby and lets it.
With `has_stray_writers`, it also writes to a standby, and may delete all keys. A source that is
down and returns is a mirror that stalls, or that starts late.
"""

from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from copy import copy
from dataclasses import dataclass
from functools import cache
from typing import Any, NamedTuple

PARTITIONS = (0, 1)
LOST_WRITE = "the primary lacks an acknowledged write"
ERASED = "neither cluster has an acknowledged write"
HALF_RESTORE = "half a restore was handed over"
STUCK = "no command ends the state"
LEFT_READ_ONLY = "a command that changed nothing has left the keys read-only"

Step = tuple[Any, ...]
"""A method of `World`, and its arguments."""
Steps = Generator[Step, Any, Any]


class Failed(Exception):
    """The command exits with an error."""


class Entry(NamedTuple):
    """A partition's read-only entry."""

    role: str
    run: str

    @property
    def fence(self) -> object:
        """The name of the fence that passes the entry."""
        return "mirror" if self.role == "standby" else self


class State(NamedTuple):
    """The state key of a standby."""

    run: str
    has_mark: bool = False
    is_former_source: bool = False
    is_promoting: bool = False
    may_be_half_restored: bool = False
    is_read_only: bool = False


@dataclass(unsafe_hash=True)
class Cluster:
    entries: tuple[Entry | None, ...] = (None, None)
    state: State | None = None
    writes: frozenset[str] = frozenset()
    """The program's writes that the cluster has, each named after the cluster that took it."""
    is_half_restored: bool = False
    fenced_out: frozenset[Entry] = frozenset()
    versions: frozenset[tuple[str, int]] = frozenset()
    """The runs that know a partition's current version, each with that partition."""
    is_full: bool = False
    has_dead_transaction: bool = False
    is_drained: bool = False
    """Whether the program's write here has deleted all keys."""
    has_stray_write: bool = False
    """Whether a key's revision is later than those that a mirror has recorded."""
    was_promoted: bool = False

    @property
    def has_keys(self) -> bool:
        return bool(self.writes) and not self.is_drained

    def lets_pass(self, partition: int, fence: object) -> bool:
        entry = self.entries[partition]
        return fence not in self.fenced_out and (entry is None or entry.fence == fence)

    @property
    def is_primary(self) -> bool:
        return self.state is None and not any(self.entries)


@dataclass(unsafe_hash=True)
class World:
    """The clusters, and what operators and programs have been told. Each method is one step."""

    A: Cluster
    B: Cluster
    primary: str = "A"
    """The cluster that the latest successful command has made the primary."""
    written: frozenset[str] = frozenset()
    acknowledged: frozenset[str] = frozenset()
    """The writes that no restore has been asked to undo."""
    may_diverge: bool = False
    """Whether a command has said that each cluster may take writes that the other lacks."""
    has_stray_writers: bool = False
    fault: str = ""

    def __getitem__(self, name: str) -> Cluster:
        return self.A if name == "A" else self.B

    def after(self, step: Step) -> tuple[World, Any]:
        world = copy(self)
        world.A, world.B = copy(self.A), copy(self.B)
        result = step[0](world, *step[1:])
        for name in world.acknowledged - world[world.primary].writes:
            if world.has_stray_writers:
                if name not in world.A.writes | world.B.writes:
                    world.fault = ERASED
            elif name == world.primary or not world.may_diverge:
                world.fault = LOST_WRITE
        return world, result

    def write(self, at: str, drains: bool = False) -> None:
        self[at].writes |= {at}
        self[at].is_drained = drains
        self[at].has_stray_write = self.has_stray_writers
        self.written |= {at}
        self.acknowledged |= {at}

    def read(self, at: str, field: str) -> Any:
        return getattr(self[at], field)

    def read_versions(self, at: str, run: str, partitions: Sequence[int]) -> Any:
        """Also returns the entries, which cannot change unless the versions do."""
        self[at].versions |= {(run, each) for each in partitions}
        return self[at].entries

    def set_entry(self, at: str, partition: int, entry: Entry | None, run: str) -> bool:
        """Changes the entry only at the version which `run` has read."""
        cluster = self[at]
        if (run, partition) not in cluster.versions:
            return False
        cluster.entries = tuple(entry if p == partition else cluster.entries[p] for p in PARTITIONS)
        cluster.versions = frozenset(each for each in cluster.versions if each[1] != partition)
        return True

    def fence_out(self, at: str, entry: Entry) -> None:
        self[at].fenced_out |= {entry}

    def swap_state(self, at: str, old: State | None, new: State | None, fence: object) -> bool:
        cluster = self[at]
        if cluster.state != old or not cluster.lets_pass(1, fence) or (cluster.is_full and not old):
            return False
        cluster.state = new
        return True

    def take_mark(self, at: str) -> tuple[frozenset[str], bool]:
        return self[at].writes, self[at].is_half_restored

    def apply_mark(self, at: str, mark: Any, old: State, new: State, looks: bool = False) -> bool:
        """With `looks`, the look for stray writes is part of the step. That leaves out the one
        write that a writable standby may lose: to a key of the increment, after the look."""
        if (looks and self[at].has_stray_write) or not self.swap_state(at, old, new, "mirror"):
            return False
        self[at].writes, self[at].is_half_restored = mark
        self[at].is_drained = False
        return True

    def record_promotion(self, at: str) -> None:
        self[at].was_promoted = self.has_stray_writers  # or else only the search would grow

    def take_baseline(self, at: str, overwrites: bool = False) -> None:
        self[at].has_stray_write = False
        if overwrites:
            self.acknowledged -= {at}

    def plan_restore(self, at: str) -> frozenset[str]:
        return self[at].writes

    def restore(self, at: str, partition: int, fence: Entry, undone: frozenset[str]) -> bool:
        cluster = self[at]
        if not cluster.lets_pass(partition, fence):
            return False
        cluster.writes, cluster.is_half_restored = frozenset(), partition == 0
        self.acknowledged -= undone
        return True

    def warn_of_two_primaries(self) -> None:
        self.may_diverge = True

    def accept_half_restore(self, at: str) -> None:
        self[at].is_half_restored = False

    def hand_over(self, to: str, source: str = "") -> None:
        """A command reports success. After a switchover, no write of its `source` may be absent."""
        self.primary = to
        if source in self.acknowledged - self[to].writes and not self.has_stray_writers:
            self.fault = LOST_WRITE

    def check_whole(self, at: str) -> None:
        if self[at].is_half_restored:
            self.fault = HALF_RESTORE

    def check_lifted(self, at: str, run: str) -> None:
        if any(each and each.run == run for each in self[at].entries):
            self.fault = LEFT_READ_ONLY


class Command(NamedTuple):
    steps: Callable[..., Steps]
    arguments: tuple[str, ...]


class _Run:
    """A run of a command, stopped before `step`. Runs at the same place with the same variables
    are one object, however they got there."""

    def __init__(self, command: Command, name: str, results: tuple[Any, ...], step: Step) -> None:
        self.command, self.name, self.results, self.step = command, name, results, step

    def advance(self, world: World) -> tuple[World, _Run | None]:
        """Takes one step, and the following ones that call no cluster."""
        world, result = world.after(self.step)
        run = _run_after(self.command, self.name, (*self.results, result))
        return run.advance(world) if run and run.step[0] in _REPORTS else (world, run)


_REPORTS = (World.warn_of_two_primaries, World.hand_over, World.check_whole, World.check_lifted)
_runs: dict[object, _Run] = {}


@cache
def _run_after(command: Command, name: str, results: tuple[Any, ...] = ()) -> _Run | None:
    """Returns the run whose steps so far had `results`, or None if it has exited."""
    steps = command.steps(name, *command.arguments)
    try:
        step = next(steps)
        for result in results:
            step = steps.send(result)
    except StopIteration, Failed:
        return None
    place: list[object] = [command, step]
    inner = steps
    while inner is not None:
        place += inner.gi_code, inner.gi_frame.f_lasti
        place += (each for each in inner.gi_frame.f_locals.items() if not callable(each[1]))
        inner = inner.gi_yieldfrom
    return _runs.setdefault(tuple(place), _Run(command, name, results, step))


def alone(world: World, command: Command, name: str = "again") -> World:
    """Returns the world after `command` has run to its end while all others stand still."""
    run = _run_after(command, name)
    while run:
        world, run = run.advance(world)
    return world


def _has_primary(world: World) -> bool:
    return world.A.is_primary or world.B.is_primary


_Node = tuple[World, tuple[_Run | None, ...]]


def _successors(node: _Node) -> Iterator[tuple[Step, _Node]]:
    world, runs = node
    for name in "AB":
        cluster = world[name]
        is_in_use = name == world.primary or world.may_diverge
        if name in world.written or all(cluster.entries):
            continue
        steps: list[Step] = [(World.write, name)] * (is_in_use and not cluster.state)
        if world.has_stray_writers:
            steps = [(World.write, name), (World.write, name, True)][: 1 + (not cluster.state)]
        for step in steps:
            yield step, (world.after(step)[0], runs)
    for number, run in enumerate(runs):
        if run:
            after, rest = run.advance(world)
            yield (run.name, *run.step), (after, (*runs[:number], rest, *runs[number + 1 :]))


def search(
    world: World, commands: Sequence[Command], remedies: Sequence[Command]
) -> dict[str, list[Step]]:
    """Returns each promise that `commands` can break, with a shortest list of steps that does.

    A state is stuck unless a cluster takes writes, or does so after one of `remedies`.
    """
    first: _Node = world, tuple(_run_after(c, f"run {n}") for n, c in enumerate(commands))
    origins: dict[_Node, tuple[Step, _Node] | None] = {first: None}
    queue, faults, checked = deque([first]), {}, set()
    while queue:
        world = (node := queue.popleft())[0]
        fault = world.fault
        if not (fault or world in checked or _has_primary(world)):
            checked.add(world)
            fault = "" if any(_has_primary(alone(world, each)) for each in remedies) else STUCK
        if fault:
            faults.setdefault(fault, node)
        if world.fault:
            continue
        for step, successor in _successors(node):
            if successor not in origins:
                origins[successor] = step, node
                queue.append(successor)

    def steps_to(node: _Node) -> list[Step]:
        return [*steps_to(origin[1]), origin[0]] if (origin := origins[node]) else []

    return {fault: steps_to(node) for fault, node in faults.items()}
