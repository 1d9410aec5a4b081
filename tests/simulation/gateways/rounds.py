"""Runs Redis clients on two gateways under faults, and judges all that they have received.

A seed is a cluster and two rounds. Each round has its own keys and channels, and at most one
fault. A third gateway, which is never killed, records all messages and reads the final values.
"""

from contextlib import nullcontext
from functools import partial
from random import Random
from unittest.mock import patch

from kvstore.client.txn.commit import two_phase
from kvstore.client.txn.large import pieces
from kvstore.codec.routing import partition_for
from kvstore.gateways.redis.tree.layout import PAGES
from kvstore.proof.judge.finding import Violation
from tests.simulation.gateways.faults import FAULTS, lost_requests, no_fault
from tests.simulation.gateways.model import PUBLISHED, Model
from tests.simulation.gateways.site import Gateway, a_stage_for_gateways
from tests.simulation.gateways.workload import THEMES, RecordedClient, Workload
from tests.simulation.races.serial_order import Step, check_serial_order, sees

TIMEOUT_S = 1.0
_LATE_RESOLVES = {"_BATCH_RESOLVES_ABOVE": 0, "_RESOLVE_EVERY_S": 0.05}
_FINAL_READS = ("GET a", "LRANGE a 0 -1", "HVALS a", "SUNION a", "ZRANGE a 0 -1", "PTTL a")


def run_seed(seed):
    """Returns the history of all rounds as text, or raises Violation."""
    random, history = Random(seed), []
    partitions, has_events = random.choice((2, 5, 16, 16)), random.random() < 0.5
    distances_s = 0.0, random.choice((0.001, 0.004, 0.012))
    prefix = random.choice((b"{jobs}/", *[b"redis/"] * 7))
    piece_keys = random.choice((1, *[pieces.PIECE_KEYS] * 2))  # 1 makes most commits large
    with (
        patch.object(pieces, "PIECE_KEYS", piece_keys),
        patch.multiple(two_phase, **_LATE_RESOLVES) if random.random() < 0.5 else nullcontext(),
        a_stage_for_gateways(seed, partitions) as stage,
    ):
        start = partial(Gateway, stage, timeout_s=TIMEOUT_S, prefix=prefix)
        witness, gateways = start(timeout_s=30), {each: start(each) for each in distances_s}
        if has_events:
            assert witness.ask("CONFIG SET notify-keyspace-events Kg$lshz") == "OK"
        for number, fault in enumerate(random.sample(FAULTS, 2)):
            gateways = {at: each if each.is_alive else start(at) for at, each in gateways.items()}
            workload = _a_workload(random, f"r{number}:", partitions, fault)
            one = Round(workload, Model(has_events), witness, list(gateways.values()))
            try:
                one.run(fault)
            except Exception as problem:
                title = f"seed {seed}, {partitions} partitions, round {number}, {fault.__name__}:"
                problem.add_note("\n".join([title, *one.history()]))
                raise
            history += one.history()
    return history


def _a_workload(random, prefix, partitions, fault):
    """Its first key is in the last partition, which would otherwise decide its transactions."""
    names = [f"{prefix}k{number}" for number in random.sample(range(200), 200)]
    last = max(names[2:], key=lambda name: partition_for(f"redis/0/{name}".encode(), partitions))
    # Only a command that reads pages has a middle at which its requests can be lost.
    has_pages = fault is lost_requests and random.random() < 0.6
    theme = "pages" if has_pages else random.choice(list(THEMES))
    return Workload(random, prefix, theme, [last, *names[: random.choice((1, 1, 2))]])


class Round:
    def __init__(self, workload, model, witness, gateways):
        self._workload, self._model, self._random = workload, model, workload.random
        self._witness, self._gateways = witness, gateways
        self._stage, self._cluster = witness.stage, witness.stage.cluster
        self._pattern = f"{'*' if model.has_events else ''}{workload.prefix}*"
        self._queue = f"{workload.prefix}queue"
        self._clients, self._subscribers, self._steps = [], [], []

    def run(self, fault):
        stage, random, is_over = self._stage, self._random, False
        recorder = self._witness.subscribe(self._pattern)
        self._subscribers.append((self._witness, recorder, 0.0))
        workers = self._block_workers(random.choice(self._gateways))
        clients = [
            self._client(gateway, timeout_s)
            for gateway in self._gateways
            for timeout_s in (None, None, random.choice((0.3, 0.9, 1.1)) * TIMEOUT_S)
        ]
        tasks = {
            each.gateway.program.start(self._workload.run(each, lambda: is_over)): each.gateway
            for each in clients
        }
        for _ in range(2):
            stage.wait(random.uniform(0.05, 0.2))
            self._subscribe(random.choice(self._gateways))
        (victim,) = random.choices(self._gateways, (1, 3))
        for _ in fault(stage, victim, self._delay_a_request(victim)):
            stage.wait(0.2)
            is_over = True
            if fault is not no_fault:
                stage.wait(random.choice((0.1, 1.2, 1.2, 2.2)) * TIMEOUT_S)
        for task, gateway in tasks.items():
            if gateway.is_alive:
                stage.result(task)
        self._finish(workers, recorder)
        self._judge(recorder)

    def history(self):
        steps = sorted(self._steps, key=lambda step: step.start_s)
        messages = [f"message {n}: {each}" for n, each in enumerate(self._model.messages, 1)]
        return [*map(str, steps), *messages]

    def _client(self, gateway, timeout_s=None):
        place = ("near", "far", "witness")[[*self._gateways, self._witness].index(gateway)]
        self._clients.append(RecordedClient(f"{place}{len(self._clients)}", gateway, timeout_s))
        return self._clients[-1]

    def _subscribe(self, gateway):
        connection = gateway.connect()
        gateway.program.start(connection.ask(f"PSUBSCRIBE {self._pattern}"))
        self._subscribers.append((gateway, connection, self._cluster.now_s))

    def _block_workers(self, gateway):
        """Returns clients that wait for a job each until the end of the round."""
        workers = [self._client(gateway) for _ in range(3)]
        for each in workers:
            gateway.program.start(each.send(f"BLPOP {self._queue} 0"))
            self._stage.wait(0.01)
        return workers

    def _delay_a_request(self, gateway):
        """Holds a request of `gateway` while its keys change, sends it, and returns its node.

        That is the read of a page if the round is about pages, and otherwise any request for a key.
        """
        program, deadline_s = gateway.program, self._cluster.now_s + 0.5
        key, wants_page = self._workload.prefix.encode(), self._workload.theme == "pages"

        def is_wanted(_node, request):
            data = request.SerializeToString()
            return PAGES + b"{" in data and key not in data if wants_page else key in data

        program.holds = is_wanted
        self._stage.until(lambda: program.held or self._cluster.now_s > deadline_s)
        self._stage.wait(0.1)
        program.release()
        self._stage.wait(1e-6)
        return self._cluster.machines[program.sent[-1][0]]

    def _finish(self, workers, recorder):
        """Gives the workers their jobs, reads all keys, and waits for the last messages."""
        workload, last = self._workload, self._client(self._witness)
        assert (reply := last.ask(f"RPUSH {self._queue} 1 2 3")) == 3, reply
        if workers[0].gateway.is_alive:
            self._stage.until(lambda: all(each.connection.arrivals for each in workers))
            jobs = [each.connection.arrivals[0][1] for each in workers]
            if jobs != [[self._queue, job] for job in "123"]:
                raise Violation("blocked clients are served in order", str(jobs))
        self._stage.until(lambda: all(each.arrivals for each in self._open_subscribers()))
        reads = [workload.line(each, key) for key in workload.keys for each in _FINAL_READS]
        end = f"{workload.prefix}end", "end"
        assert isinstance(last.ask("MULTI", *reads, f"PUBLISH {' '.join(end)}", "EXEC"), list)

        def have_all_messages():
            latest = [each.arrivals[-1][1] for each in self._open_subscribers()]
            return latest == latest[:1] * len(latest) and end in recorder.messages()

        self._stage.until(have_all_messages)
        assert not recorder.is_closed

    def _open_subscribers(self):
        return [each for at, each, _ in self._subscribers if at.is_alive and not each.is_closed]

    def _judge(self, recorder):
        model, now_s = self._model, self._cluster.now_s
        model.messages = recorder.messages()
        for client in self._clients:
            assert not client.connection.is_closed
            self._steps += client.steps(model)
        for gateway, connection, start_s in self._subscribers:
            if connection.arrivals:
                received, is_open = connection.messages(), connection in self._open_subscribers()
                effect = model.subscription(received, is_open=is_open)
                text = f"PSUBSCRIBE -> {len(received)} messages, beginning with {received[:2]}"
                self._steps.append(Step(text, start_s, connection.arrivals[0][0], effect))
            if gateway.is_alive:
                gateway.program.loop.call_soon(connection.close)
        published = sees({PUBLISHED: len(model.messages)})
        self._steps.append(Step("every message has a command", now_s, now_s, published))
        check_serial_order(self._steps)
