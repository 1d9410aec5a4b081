"""A step of the wall clock is no outage, and an outage is no step."""

from itertools import product

import pytest

from kvstore.server.node import node as node_module
from kvstore.server.replica.log.downtime import ClockStore, Downtimes
from tests.simulation.downtime import HOUR_S, LATE_S_MAX, Keys, outage, run
from tests.simulation.stage import a_stage

HOUR_MS = 1000 * HOUR_S
GROUP = 1
UNSAVED_MS_MAX = 11_000


class Machine:
    """One node's `Downtimes`, with clocks that a test moves, and a disk that may hang."""

    def __init__(self):
        self.now_ms, self.error_ms, self.booted_ms = 10 * HOUR_MS, 0, 0
        self.file, self.jobs, self.hangs = {}, [], False
        self.start()
        self.log_time()

    def start(self):
        self.booted_ms = self.now_ms
        store = ClockStore(
            lambda: self.now_ms + self.error_ms,
            self.file,
            self._save,
            lambda: 1000 * (self.now_ms - self.booted_ms),
        )
        self.downtimes = Downtimes(store, self, None)

    def _save(self, readings):
        self.file = readings
        return True

    def submit(self, job, done):
        self.jobs.append((job, done))
        self.write()

    def write(self):
        while self.jobs and not self.hangs:
            job, done = self.jobs.pop(0)
            done(job())

    def log_time(self):
        """The partition's clock shows the true time."""
        self.downtimes.note(GROUP, self.now_ms, resumed_ms=0)
        self.downtimes.save_changes()

    def step(self, ahead_ms, times=1):
        for _ in range(times):
            self.error_ms += ahead_ms
            self.downtimes.tick()

    def suspend(self):
        self.now_ms += HOUR_MS

    def reboot(self):
        self.now_ms += HOUR_MS
        self.start()

    @property
    def ahead_ms(self):
        return self.downtimes.estimate_ms(GROUP) - self.now_ms


EVENTS = {
    "ahead": lambda machine: machine.step(HOUR_MS),
    "back": lambda machine: machine.step(-HOUR_MS),
    "small steps ahead": lambda machine: machine.step(9000, times=9),
    "slew ahead": lambda machine: machine.step(900, times=80),
    "slew back": lambda machine: machine.step(-900, times=80),
    "time": Machine.log_time,
    "suspension": Machine.suspend,
    "reboot": Machine.reboot,
}


def test_an_estimate_counts_the_time_that_has_passed_after_any_four_events():
    """It is exact without a reboot. It may lag only if the clock was set back after one."""
    for events in product(EVENTS, repeat=4):
        machine, reboots, may_lag = Machine(), 0, False
        for event in events:
            EVENTS[event](machine)
            reboots = 0 if event == "time" else reboots + (event == "reboot")
            may_lag = reboots > 0 and (may_lag or "back" in event)
            assert machine.ahead_ms <= reboots * UNSAVED_MS_MAX, events
            assert may_lag or machine.ahead_ms >= -reboots * UNSAVED_MS_MAX, events


def test_a_clock_that_was_ahead_at_the_start_counts_only_until_it_is_corrected():
    machine = Machine()
    machine.error_ms += HOUR_MS
    machine.reboot()
    machine.step(-HOUR_MS)
    assert machine.ahead_ms == 0
    machine.reboot()
    assert machine.ahead_ms == 0


def test_a_step_is_saved_before_the_next_logged_time_even_without_a_tick():
    machine = Machine()
    machine.error_ms += HOUR_MS
    machine.log_time()
    machine.reboot()
    assert machine.ahead_ms == 0


def test_steps_do_not_pile_up_behind_a_hanging_disk():
    machine = Machine()
    machine.hangs = True
    machine.step(HOUR_MS, times=5)
    assert len(machine.jobs) == 1
    machine.hangs = False
    machine.write()
    machine.step(0)
    machine.reboot()
    assert machine.ahead_ms == 0


def set_clocks(nodes, ahead_s):
    for node in nodes:
        node.wall_offset_ms += 1000 * ahead_s


def move_the_leader(stage, step):
    step()
    stage.transfer(0, stage.others(stage.leader(0))[0])


def crash_the_leader(stage, step):
    step()
    stage.leader(0).crash()


def cut_the_power_a_moment_later(stage, step):
    step()
    stage.wait(0.2)
    outage(stage, HOUR_S)


def stop_at_once(stage, step):
    """Without a leader, nothing delays the stop of the last node."""
    nodes = stage.cluster.nodes
    for node in nodes[1:]:
        node.crash()
    stage.wait(5)
    step()
    nodes[0].stop()
    stage.until(lambda: nodes[0].running is None)
    outage(stage, 100, nodes[:2])


def suspend_all(stage, step):
    nodes = stage.cluster.nodes
    for node in nodes:
        node.pause()
    stage.wait(HOUR_S)
    step()
    for node in nodes:
        node.resume()
    stage.leader(0).crash()


def lose_the_majority(stage, step):
    others = stage.others(stage.leader(0))
    for node in others:
        node.crash()
    stage.wait(80)
    step()
    others[0].start()


@pytest.mark.parametrize(
    ("then", "ahead_s", "stepped"),
    [
        (move_the_leader, HOUR_S, 3),
        (crash_the_leader, HOUR_S, 2),
        *product([cut_the_power_a_moment_later, suspend_all], [HOUR_S, -HOUR_S], [3]),
        (stop_at_once, HOUR_S, 3),
        (lose_the_majority, HOUR_S, 3),
    ],
)
def test_a_step_neither_shortens_nor_lengthens_a_ttl(then, ahead_s, stepped):
    with a_stage(partitions=1) as stage:
        keys, nodes = Keys(stage), stage.cluster.nodes
        then(stage, lambda: set_clocks(nodes[:stepped], ahead_s))
        assert 0 <= keys.late_s() < LATE_S_MAX


def test_a_lock_keeps_its_holder_if_the_leader_moves_just_after_a_step():
    with a_stage(partitions=1) as stage:
        holder = stage.program()
        holder.run(holder.kv.lock("job", ttl=300).acquire())
        move_the_leader(stage, lambda: set_clocks(stage.cluster.nodes, HOUR_S))
        assert not run(stage, lambda kv: kv.lock("job").acquire(blocking=False))


def test_a_voter_keeps_a_leader_of_the_last_release_from_skipping_a_step(monkeypatch):
    def store(wall_ms, saved, save, boot_us):
        """Lets n1 act like 0.16.0, which measures all time on the wall clock."""
        is_old = wall_ms.__self__.name == "n1"
        return ClockStore(wall_ms, saved, save, (lambda: 1000 * wall_ms()) if is_old else boot_us)

    monkeypatch.setattr(node_module, "ClockStore", store)
    with a_stage(partitions=1) as stage:
        old, new, _ = stage.cluster.nodes
        if stage.leader(0) is old:
            stage.transfer(0, new)
        keys = Keys(stage)
        set_clocks(stage.cluster.nodes, HOUR_S)
        stage.transfer(0, old)
        assert keys.late_s() >= 0


def test_the_judge_excuses_only_steps_that_a_majority_may_have_missed():
    with a_stage(partitions=1) as stage:
        cluster, nodes = stage.cluster, stage.cluster.nodes
        for down in nodes[:2]:
            assert not cluster.jumps_that_shorten_ttls()
            for node in nodes:
                cluster.set_wall_clock(node, HOUR_MS)
            outage(stage, 1, [down])
            stage.wait(4.1)
        assert len(cluster.jumps_that_shorten_ttls()) == 2
