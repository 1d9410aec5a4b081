"""Runs one seed: a safety phase with faults, then a liveness phase in which all must work."""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from typing import Any, Final, TextIO

import structlog

from kvstore.cluster.ids import GroupId, replica_of
from kvstore.cluster.raft.quorum import is_majority
from kvstore.proof.judge.finding import Violation
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.mixed.meetings import meetings
from kvstore.proof.judge.registers.decide import Limits
from kvstore.proof.simulation.backups import simulated_backups
from kvstore.proof.simulation.clients.client import SimulatedClient
from kvstore.proof.simulation.clients.guest import draw_guests
from kvstore.proof.simulation.clients.journal import Levels, RunJournal, earliest_expiry_ns
from kvstore.proof.simulation.clients.keeper import Keeper
from kvstore.proof.simulation.clients.prober import Prober
from kvstore.proof.simulation.cluster import Cluster
from kvstore.proof.simulation.faults.injector import Injector
from kvstore.proof.simulation.faults.snapshot_cuts import SnapshotCuts
from kvstore.proof.simulation.limits import late_resolves, smaller_limits
from kvstore.proof.simulation.rest import Rest
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.process_loop import endings_unheard
from kvstore.proof.simulation.runtime.trace import Failure, Report, Trace
from kvstore.proof.simulation.shape import (
    Guests,
    Profile,
    Shape,
    draw_shape,
    with_guards,
    with_leases,
)
from kvstore.proof.simulation.upgrade import Upgrade

LIVENESS_TIMEOUTS: Final = 10
"""Within this many maximum election timeouts, all requests must end and new ones must succeed."""
_REST_TIMEOUTS: Final = 4
"""How long the cluster idles before the final checks, in maximum election timeouts."""
_REST_S_MAX: Final = 180.0
"""The time allowed for replacing dead nodes and moving all partitions, one after another."""
_JUDGE_POSITIONS_MAX: Final = 100_000

MakeCheckers = Callable[[], Iterable[object]]


class Run:
    """One simulated run. Everything in it is determined by `seed` and `profile`."""

    def __init__(
        self, seed: int, profile: Profile, trace: Trace, checkers: Iterable[object]
    ) -> None:
        self.kernel: Final = Kernel(seed, trace)
        shape = draw_shape(self.kernel.random("shape"), self.kernel.random("busy"), profile)
        if self.kernel.random("guards").random() < profile.guarded:
            shape = with_guards(shape)
        self.shape: Final[Shape] = with_leases(shape, self.kernel.random("leases"))
        self.cluster: Final = Cluster(self.kernel, self.shape, checkers)
        rates = [1.0, *self.shape.clock_rates.values()]
        self._slowest, self._fastest = min(rates), max(rates)
        self.journal: Final = RunJournal(self.kernel, self.cluster.observers, Levels(self._slowest))
        self.clients: Final = [
            SimulatedClient(self.cluster, number, self.journal)
            for number in range(1, self.shape.load.clients + 1)
        ]
        for client in self.clients:
            client.witnesses = [other for other in self.clients if other is not client]
        self.guests, self._workloads = draw_guests(self.cluster, self.journal, profile)
        self._guests_share_keys = profile.guests is not Guests.SOME
        self.injector: Final = Injector(self.cluster, self.clients, profile)
        self._cuts = SnapshotCuts(self.cluster) if profile.cuts_snapshots else None
        self.upgrade: Final = Upgrade(self.cluster, profile)
        self.keeper: Final = Keeper(self.cluster)
        self._undecided = 0

    def run(self) -> None:
        """Runs the fault phase and the liveness phase, then checks the history of operations.

        Raises the first violation.
        """
        kernel = self.kernel
        for node in self.cluster.machines.values():
            node.start()
        for client in self.clients:
            client.start()
        for guest in self.guests:
            guest.start()
        self.keeper.start()
        self.injector.start()
        if self._cuts is not None:
            self._cuts.start()
        self.upgrade.start()
        kernel.run_until(int(self.shape.safety_s * NS_PER_S))
        healthy = self.injector.end()
        self._see_that_it_lives(healthy)
        self._see_that_damage_is_found(healthy)
        self._see_that_all_are_rebuilt()
        if self.shape.is_elastic:
            self._see_that_it_rests(healthy)
            self._see_that_all_are_rebuilt()  # including nodes that a move has delayed
        kernel.run_until(kernel.now_ns + self._timeouts_ns(_REST_TIMEOUTS))
        # A scrub or a heartbeat may be causing a write at this very moment.
        kernel.run_until(kernel.now_ns + self._timeouts_ns(1), self._is_nothing_written)
        self.cluster.observers.tell("at_end", self.cluster, nodes=self.cluster.nodes)
        kernel.run_until(kernel.now_ns)
        self._judge()

    def _see_that_it_lives(self, healthy: list[str]) -> None:
        """Checks liveness: operations in flight end in time, and new operations succeed."""
        kernel = self.kernel
        for client in self.clients:
            client.is_stopping = True
        for guest in self.guests:
            guest.is_stopping = True
        self.keeper.is_stopping = True
        self.cluster.operator.help_the_lost(healthy)
        number = len(self.clients) + 1
        prober = Prober(self.cluster, number, self.journal, healthy, self._workloads)
        deadline_ns = kernel.now_ns + self._timeouts_ns(LIVENESS_TIMEOUTS)
        # The judge covers the calls that end before the read-back, which needs every partition.
        if self._guests_share_keys and self._serves_all(healthy):
            kernel.run_until(deadline_ns, lambda: not any(each.doing for each in self.guests))
        prober.start()

        def left_to_do() -> Iterator[str]:
            yield from prober.missing
            yield from self._under_way()
            yield from self._not_rebuilt()
            yield from self.upgrade.left(healthy)
            yield from self.keeper.left(healthy)
            if not self.shape.is_elastic:  # in elastic runs, one move follows another
                moving = self.cluster.soundness.moving(healthy)
                yield from (f"the move of partition {each}" for each in moving)

        # Evaluated after every event, so stop at the first item that is left.
        if not kernel.run_until(deadline_ns, lambda: next(left_to_do(), None) is None):
            raise Violation(
                "liveness",
                f"{LIVENESS_TIMEOUTS} election timeouts after faults ended on {healthy}, not done:"
                f" {', '.join(left_to_do())}",
            )

    def _serves_all(self, healthy: list[str]) -> bool:
        """Returns whether every partition has a majority among the `healthy` nodes."""
        newest = self.cluster.newest_map()
        if newest is None:
            return True
        served = frozenset(self.cluster.soundness.served_partitions(newest, healthy))
        return len(served) == len(newest.partitions)

    def _see_that_damage_is_found(self, healthy: list[str]) -> None:
        """Checks that scrubs find and stop each silently damaged node.

        Damage is exempt if its group lacks a majority of intact replicas to compare with.
        """
        kernel = self.kernel
        # A node whose data was lost and cannot be rebuilt has nothing to compare.
        there = {
            node.replica_id
            for node in self.cluster.nodes
            if node.name in healthy and node.damage is None
        }

        def undetected() -> list[tuple[str, GroupId]]:
            return [
                (node.name, node.damage.group)
                for node in self.cluster.nodes
                if node.damage is not None
                and node.is_damaged_in_silence
                and node.damage.group in node.host.replicas  # else it is being deleted
                and is_majority(
                    node.host.replicas[node.damage.group].core.configuration,
                    lambda voter: replica_of(voter) in there,
                )
            ]

        for _ in range(LIVENESS_TIMEOUTS):
            groups = {group for _name, group in undetected()}
            if not groups:
                return
            for node in self.cluster.nodes:
                for group in sorted(groups & node.host.replicas.keys()):
                    if node.host.replicas[group].is_leader:
                        node.host.scrubber.rounds.ask(group)
            kernel.run_until(kernel.now_ns + self._timeouts_ns(1), lambda: not undetected())
        raise Violation("damage is found", f"{LIVENESS_TIMEOUTS} scrubs left {undetected()}")

    def _see_that_all_are_rebuilt(self) -> None:
        """Checks that all nodes are rebuilt in time, including those that a scrub has stopped."""
        deadline_ns = self.kernel.now_ns + self._timeouts_ns(LIVENESS_TIMEOUTS)
        if not self.kernel.run_until(deadline_ns, lambda: not self._not_rebuilt()):
            raise Violation(
                "liveness", f"{LIVENESS_TIMEOUTS} election timeouts later: {self._not_rebuilt()}"
            )

    def _see_that_it_rests(self, healthy: list[str]) -> None:
        """Checks that partitions end up where they belong, or that the status says why not."""
        rest = Rest(self.cluster, healthy)
        self.cluster.operator.watch(rest.look)
        deadline_ns = self.kernel.now_ns + int(_REST_S_MAX * NS_PER_S)
        if not self.kernel.run_until(deadline_ns, lambda: not rest.left):
            raise Violation("rest", f"{_REST_S_MAX:g} s later, with {healthy}: {rest.left}")

    def _not_rebuilt(self) -> list[str]:
        """Lists the nodes whose data was lost or found damaged, and is not yet fully rebuilt."""
        machines, soundness = self.cluster.machines, self.cluster.soundness
        return [
            f"{name} rebuilt"
            for name in soundness.unsound()
            if soundness.can_be_rebuilt(name)
            and not machines[name].is_damaged_in_silence
            and not (self.shape.is_elastic and soundness.is_held_up(name))
        ]

    def _is_nothing_written(self) -> bool:
        return not any(node.host.pipeline.waiting for node in self.cluster.nodes)

    def _under_way(self) -> Iterator[str]:
        """Yields the operations that clients are still waiting for."""
        for each in self.journal.under_way:
            yield f"{each.op.value} {each.key.decode()} of c{each.client}"
        for guest in self.guests:
            for client, name in guest.doing.items():
                yield f"a step of {name} of c{client}"

    def _timeouts_ns(self, count: int) -> int:
        """Returns the duration of `count` election timeouts on the slowest clock."""
        return int(count * self.shape.election_timeout_s / self._slowest * NS_PER_S)

    def _judge(self) -> None:
        """Checks the history of all client operations, and raises Violation for an anomaly."""
        history = self.journal.history(self._fastest, self.cluster.jumps)
        judgement = judge(
            history,
            Limits(positions_max=_JUDGE_POSITIONS_MAX),
            bank_total=0,
            earliest_expiry=partial(
                earliest_expiry_ns, fastest=self._fastest, jumps=self.cluster.jumps
            ),
        )
        if judgement.violations:
            raise Violation("what clients saw", judgement.findings[0].text())
        self._undecided = judgement.undecided_objects

    def report(self, seed: int, profile: Profile, violation: Exception | None) -> Report:
        """Returns the run's trace hash, its counts of operations and faults, and any failure."""
        trace = self.kernel.trace
        operations: dict[str, int] = {}
        for each in self.journal.operations:
            operations[each.outcome.value] = operations.get(each.outcome.value, 0) + 1
        return Report(
            seed=seed,
            profile=profile.name,
            shape=str(self.shape),
            hash=trace.hash,
            events=trace.events,
            virtual_s=self.cluster.now_s,
            operations=operations,
            faults=self.injector.counts | ({} if self._cuts is None else self._cuts.counts),
            undecided=self._undecided,
            failure=None if violation is None else Failure.of(violation, trace.recent),
            meetings=dict(meetings(self.journal.operations)),
        )


def run_seed(
    seed: int,
    profile: Profile,
    make_checkers: MakeCheckers,
    trace_file: TextIO | None = None,
) -> Report:
    """Runs one seed to its end or its first violation. A process can run only one at a time."""
    with collected():
        return _run_seed(seed, profile, make_checkers, trace_file)


def _run_seed(
    seed: int, profile: Profile, make_checkers: MakeCheckers, trace_file: TextIO | None
) -> Report:
    trace = Trace(trace_file)
    run = Run(seed, profile, trace, make_checkers())
    violation: Exception | None = None
    with logs_into(run.kernel), _limits(run, profile), simulated_backups(run.cluster, run.guests):
        try:
            run.run()
        except Exception as problem:  # a checker or a part of the simulation may fail, too
            violation = problem
        finally:
            run.kernel.end()
    violation = violation or run.kernel.violation
    return run.report(seed, profile, violation)


def _limits(run: Run, profile: Profile) -> ExitStack:
    """Lowers the store's limits for this run, until the returned stack is closed.

    Runs that check for starvation keep the real limits.
    """
    stack, random = ExitStack(), run.kernel.random("limits")
    if profile.guests is Guests.SOME:
        stack.enter_context(smaller_limits(random, is_busy=run.shape.load.is_open))
    elif profile.guests is Guests.MIXED:
        stack.enter_context(smaller_limits(random, is_busy=True))
        stack.enter_context(late_resolves(random))
    return stack


@contextmanager
def logs_into(kernel: Kernel) -> Iterator[None]:
    """Redirects the log output of nodes to the run's trace within the `with` block."""

    def into_trace(_logger: object, level: str, event: Any) -> Any:
        words = " ".join(f"{name}={value}" for name, value in event.items() if name != "event")
        kernel.trace.say(kernel.now_ns, "log", level, event["event"], words)
        raise structlog.DropEvent

    before = structlog.get_config()
    structlog.configure(processors=[into_trace], cache_logger_on_first_use=False)
    try:
        yield
    finally:
        structlog.configure(**before)


@contextmanager
def collected() -> Iterator[None]:
    """Defers garbage collection until after the run, when nothing references it any more.

    This is faster, and finalizers run at a known time.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    _freeze_modules()
    try:
        yield
    finally:
        with endings_unheard():
            # Finalizers leave more garbage, whose finalizers must be silenced too.
            while gc.collect():
                pass
        if was_enabled:
            gc.enable()


@cache
def _freeze_modules() -> None:
    """Freezes the loaded modules, so that the collector does not scan them after every run.

    Runs only once: a later call would also freeze the garbage of the last run, and leak it.
    """
    gc.freeze()
