"""Searches for an order of messages in which a few kinds of call break their guarantees.

In each *episode*, nine clients make the named calls (calls.py) on three or four new keys of real
nodes. The seed decides the placement of the keys, which keys exist, the order of the messages
(scheduler.py) and the faults (faults.py). The results must have a serial order.

Name only the calls that an invariant is about. With many kinds of call, the right ones rarely meet.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import contextmanager
from functools import cache, partial
from itertools import count
from random import Random
from typing import NamedTuple

from kvstore import errors
from kvstore.codec.routing import partition_for
from kvstore.proof.simulation.runtime.network import NetworkConditions
from tests.simulation.gateways.site import Gateway, a_stage_for_gateways
from tests.simulation.races.calls import Call, get_all, put
from tests.simulation.races.redis_calls import DATABASE
from tests.simulation.races.scheduler import AT_ONCE, NEW_CALL, Event, Scheduler
from tests.simulation.races.serial_order import check_serial_order

CLIENTS = 9
"""Fewer clients would soon all be waiting for held messages."""
PARTITIONS = 3
FAULT_S = (0.05, 0.4, 1.2)
_NOT_APPLIED = (
    errors.Unavailable,
    errors.TransactionConflict,
    errors.ResourceExhausted,
    errors.ScanExpired,
    errors.BatchFailed,
)


class Race(NamedTuple):
    """What a test says about its episodes."""

    first: Callable
    """The call that begins whenever nothing is under way. Its requests are slow."""
    others: Sequence[Callable]
    """The calls that begin beside it, and mostly overtake it."""
    calls: int = 7
    """How many calls an episode has."""
    faults: Sequence[Callable] = ()
    create: Callable = put
    """The call that writes the keys which exist at the start."""
    replicas: int = 1
    """One replica is three times as fast as three."""
    has_gateways: bool = False
    """Whether each client also runs a Redis gateway, which the calls of redis_calls.py need."""


def search(seed, first, *others, episodes, **options):
    """Runs `episodes`, and returns their calls and messages as text. Raises Violation with the
    text of the first episode that fails. `Race` explains the other arguments."""
    race = Race(first, others, **options)
    random, lines, subjects, results = Random(seed), [], Counter(), Counter()
    with _a_fast_stage(seed, race.replicas) as stage:
        timeouts_s = (0.3, 0.3, 5) if race.faults else (5,)
        programs = [
            _a_program(stage, race, timeouts_s[n % len(timeouts_s)]) for n in range(CLIENTS)
        ]
        for program in programs:
            program.run(program.kv.get_many(_tags()))  # connects
        with Scheduler(stage.cluster, random).installed() as scheduler:
            for number in range(episodes):
                episode = Episode(stage, scheduler, programs, random, number, subjects)
                try:
                    episode.run(race)
                except Exception as problem:
                    title = f"Episode {number} of seed {seed}, with messages as they arrive:"
                    problem.add_note("\n".join([title, *scheduler.lines]))
                    raise
                lines += scheduler.lines
                results += episode.results
    failing = [call.__name__ for call in (first, *others) if not results[call]]
    assert not failing, f"nothing was checked, because every call of {failing} has failed"
    return lines


def _a_program(stage, race, timeout_s):
    if not race.has_gateways:
        return stage.program(timeout_s=timeout_s)
    gateway = Gateway(stage, timeout_s=timeout_s)
    gateway.program.redis = gateway.connect()
    return gateway.program


@contextmanager
def _a_fast_stage(seed, replicas):
    """Yields a stage whose network and disks take almost no time."""
    settings = {"commit_log_segment_bytes": 1 << 16, "replicas": replicas}
    with a_stage_for_gateways(seed, PARTITIONS, **settings) as stage:
        stage.cluster.step_downs.on_step_down = lambda *_: None  # it does not know of held links
        stage.cluster.network.conditions = NetworkConditions(5e-6, 5e-6)
        for node in stage.cluster.nodes:
            node.disk_speed.latency_s_mean = 1e-5
        yield stage


@cache
def _tags():
    """Returns a hash tag for each partition."""
    tags = {partition_for(b"{%d}" % n, PARTITIONS): f"{{{n}}}" for n in range(50, 0, -1)}
    return [tags[partition] for partition in range(PARTITIONS)]


class Episode:
    def __init__(self, stage, scheduler, programs, random, number, subjects):
        """`subjects` counts the kinds of message in all episodes."""
        self.stage, self.cluster, self.scheduler = stage, stage.cluster, scheduler
        self.random, self.log, self.prefix = random, scheduler.log, f"{number}/"
        self.numbers = count(1)
        self.expiries = []
        self.stalled_until_s = {}
        self.results = Counter()
        """How often each kind of call has got a result."""
        self._number, self._subjects = number, subjects
        self._patient, self._idle = programs[-1], list(programs)
        self._calls, self._tasks, self._faults = [], [], []
        self._healed_s = 0.0
        one, other, third = random.sample(_tags(), 3)
        if random.random() < 0.7:  # intents arise in the lower partition, so it gets more keys
            one, other = sorted((one, other), key=_tags().index)
        tags = one, one, other, *random.choice(((), (), (), (other,), (third,)))
        self._keys = [tag + letter for tag, letter in zip(tags, "abcd", strict=False)]

    def run(self, race):
        random, scheduler, patient = self.random, self.scheduler, self._patient
        scheduler.lines = []
        if race.has_gateways:
            self.prefix = DATABASE + self.prefix
        self.log(", ".join(f"{key} is in p{_tags().index(key[:-1])}" for key in self._keys))
        existing_share = random.choice((0.2, 0.7, 1, 1))
        for key in self._keys:
            if random.random() < existing_share:
                patient.run(self._make(patient, race.create, [key]))
        self._faults = random.choices(race.faults, k=random.randint(1, 2)) if race.faults else []
        self._begin_call(race)
        scheduler.run(lambda: len(self._idle) == CLIENTS, self._on_message)
        for task in self._tasks:
            task.result()
        # A write in doubt could take effect between the keys of one read, and so hide a lost half.
        for _ in range(2 if race.faults else 1):
            self.stage.wait(0.001)
            patient.run(self._make(patient, get_all, self._keys))
        assert self._calls[-1].steps, "the keys cannot be read after the episode"
        check_serial_order([step for call in self._calls for step in call.steps] + self.expiries)

    def _begin_call(self, race):
        random, idle, now_s = self.random, self._idle, self.cluster.now_s
        if idle:
            is_quiet = len(idle) == CLIENTS and not self.scheduler.pool
            function = race.first if is_quiet else random.choice(race.others)
            program = idle.pop(random.randrange(len(idle)))
            self.scheduler.begin_call(program.name, is_slow=is_quiet or random.random() < 0.15)
            self._tasks.append(program.start(self._make(program, function, self._keys)))
            self._tasks[-1].add_done_callback(lambda _task: idle.append(program))
        if len(self._tasks) < race.calls:
            next_s = now_s if idle else now_s + 0.005
            if now_s < self._healed_s and random.random() < 0.3:  # saves calls for later
                next_s = random.uniform(now_s, self._healed_s)
            begin = partial(self._begin_call, race)
            self.scheduler.pool.append(Event(begin, NEW_CALL, next_s))

    async def _make(self, program, function, keys):
        self._calls.append(call := Call(self, program, function.__name__, keys))
        try:
            await function(call)
        except errors.OutcomeUnknown:
            call.end_in_doubt()
        except _NOT_APPLIED as problem:
            call.end(type(problem).__name__)
        else:
            self.results[function] += 1

    def _on_message(self, message):
        """May begin a fault, at a rare kind of message about as often as at a frequent one."""
        message.not_before_s = self.stalled_until_s.get(message.direction, 0.0)
        kind = message.subject.split()[0], message.is_response
        self._subjects[kind] += 1
        share = min(0.3, 0.25 * (self._number + 1) / self._subjects[kind])
        if self._faults and self.random.random() < share:
            inject = partial(self._inject, self._faults.pop(), message)
            self.cluster.kernel.schedule_after(0, inject)

    def _inject(self, fault, message):
        until_s = self.cluster.now_s + self.random.choice(FAULT_S)
        self._healed_s = max(self._healed_s, until_s)
        running = fault(self, message, until_s)
        self.log(f"FAULT until {until_s:.4f}: {next(running)}")
        self.scheduler.pool.append(Event(partial(next, running, None), AT_ONCE, until_s))
