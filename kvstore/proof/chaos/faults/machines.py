"""Faults of machines: full disks, slow disks, slow CPUs and wrong clocks."""

from math import log10
from random import Random

from kvstore.proof.chaos.faults.fault import Fault, InjectedFault
from kvstore.proof.chaos.target import ClockMove, ClusterPart


class DiskFull(Fault):
    """A node's disk is full."""

    name = "disk-full"
    breaks = ClusterPart.DISKS
    duration_range_s = (3.0, 6.0)
    _victim: str | None = None

    async def begin(self) -> InjectedFault:
        """Fills the disk of one node."""
        self._victim = victim = self.step.nodes[0]
        await self.target.fill_disk(victim)
        return InjectedFault((victim,), "not a byte is left")

    async def heal(self) -> None:
        """Frees the space on the disk that `begin` filled."""
        if self._victim is not None:
            await self.target.free_disk(self._victim)


class SlowReads(Fault):
    """Each read of a table file takes milliseconds, on one node or on all."""

    name = "slow-reads"
    breaks = ClusterPart.DISK_SPEED
    duration_range_s = (3.0, 6.0)
    _victims: tuple[str, ...] = ()

    async def begin(self) -> InjectedFault:
        """Delays the reads of one node or of all, by 1 to 20 ms."""
        random = Random(self.step.strength)
        nodes = self.step.nodes
        self._victims = victims = nodes if random.random() < 0.5 else nodes[:1]
        delay_s = _log_uniform(random, 0.001, 0.02)
        for node in victims:
            await self.target.delay_reads(node, delay_s)
        return InjectedFault(victims, f"{delay_s * 1000:.1f} ms for each read")

    async def heal(self) -> None:
        """Ends the delay."""
        for node in self._victims:
            await self.target.delay_reads(node, 0.0)


class SlowCpu(Fault):
    """A node runs for only a small share of the time, as on a throttled machine."""

    name = "slow-cpu"
    breaks = ClusterPart.CPU
    duration_range_s = (4.0, 10.0)
    can_last = True
    _victim: str | None = None

    async def begin(self) -> InjectedFault:
        """Lets one node run for a quarter to a twentieth of the time."""
        self._victim = victim = self.step.nodes[0]
        share = _log_uniform(Random(self.step.strength), 0.05, 0.25)
        await self.target.throttle(victim, share)
        return InjectedFault((victim,), f"runs {share:.0%} of the time")

    async def heal(self) -> None:
        """Lets the node run freely again."""
        if self._victim is not None:
            await self.target.unthrottle(self._victim)


class MovedClocks(Fault):
    """A fault that makes the clocks of one or all nodes jump or run at a different rate.

    `heal` restores the rate and the wall clock. The monotonic clock cannot go back, so it
    stays ahead.
    """

    name = "clock"
    breaks = ClusterPart.CLOCKS
    _victims: tuple[str, ...] = ()

    async def begin(self) -> InjectedFault:
        """Makes the clocks of one node, or sometimes of all, jump or change their rate."""
        random = Random(self.step.strength)
        nodes = self.step.nodes
        self._victims = victims = nodes if random.random() < 0.3 else nodes[:1]
        descriptions = []
        for node in victims:
            move = draw_clock_move(random, self.target.election_timeout_ms / 1000)
            await self.target.move_clocks(node, move)
            descriptions.append(move.text() if len(victims) == 1 else f"{node} {move.text()}")
        return InjectedFault(victims, "; ".join(descriptions))

    async def heal(self) -> None:
        """Restores the clock rates and the wall clocks."""
        for node in self._victims:
            await self.target.move_clocks(node, ClockMove())


def draw_clock_move(random: Random, election_timeout_s: float) -> ClockMove:
    """Draws a jump of the monotonic clock or a new rate, and half the time a wall clock jump.

    Monotonic jumps range from two election timeouts to five minutes, rates from 0.5 to 2, and wall
    clock jumps up to about a day.
    """
    ahead_s, rate, wall_s = 0.0, 1.0, 0.0
    if random.random() < 0.5:
        ahead_s = _log_uniform(random, 2.0 * election_timeout_s, 300.0)
    else:
        # No guarantee depends on relative clock rates, because lease reads, which would, are off
        # (cluster/raft/lease.py).
        rate = 2.0 ** random.uniform(-1.0, 1.0)
    if random.random() < 0.5:
        wall_s = random.choice((-1, 1)) * _log_uniform(random, 1.0, 100_000.0)
    return ClockMove(ahead_s, rate, wall_s)


def _log_uniform(random: Random, least: float, most: float) -> float:
    return float(10 ** random.uniform(log10(least), log10(max(least, most))))
