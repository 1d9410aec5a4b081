"""Decides the order of all requests and responses, including those between nodes.

Each waits in a pool. One at a time is drawn by weight, and Raft and the disks then finish the work
that it causes. Raft's own messages pass at once, unless a fault holds them.
"""

from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from unittest.mock import patch

from kvstore.codec.command import OperationKind, decode_command
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.runtime.connection import SimulatedConnection

AT_ONCE, _SOON, NEW_CALL = 1e6, 30, 1
"""The weights of events. A message with a weight of 0.1 lets about ten calls begin."""
_SLOW_REQUEST, _STALE_RESPONSE, _LATE_RESOLVE = 0.5, 0.1, 0.03
_STEP_NS = 500_000
"""Long enough for a few rounds of Raft, and far below every timeout."""
_EPISODE_S_MAX = 60
_READ_NAMES = {"FATES": "STATUS", "LIFETIMES": "REREAD"}


@dataclass(eq=False)
class Event:
    run: Callable[[], object]
    weight: float
    not_before_s: float = 0.0


@dataclass(eq=False, kw_only=True)
class Message(Event):
    source: str
    target: str
    subject: str
    """What the request asks for, such as `PREPARE in p0`."""
    number: int
    """A request and its response have the same number."""
    is_response: bool
    connection: SimulatedConnection

    @property
    def direction(self):
        return f"responses to {self.target}" if self.is_response else f"requests of {self.source}"

    def __str__(self):
        what = f"response to {self.subject}" if self.is_response else self.subject
        return f"    {self.source} -> {self.target}: {what} (#{self.number})"


class Scheduler:
    def __init__(self, cluster, random):
        self._cluster, self._random = cluster, random
        self.pool = []
        self.lines = []
        """What has happened, for people to read."""
        self.on_message = None
        """Sees each message that enters the pool. While it is None, messages pass at once."""
        self._starting = set()
        """The clients whose next request is the first of a call."""
        self._is_slow = {}
        self.held_links = {}
        """The links on which Raft's messages wait, each with the functions that send them."""
        self._requests = {}

    def log(self, text):
        self.lines.append(f"{self._cluster.now_s:9.4f} {text}")

    def begin_call(self, client, *, is_slow):
        """Most requests of a slow call linger, and few of any other."""
        self._starting.add(client)
        self._is_slow[client] = is_slow

    def run(self, is_done, on_message):
        """Lets events happen until the pool is empty and `is_done()`."""
        cluster, kernel, pool = self._cluster, self._cluster.kernel, self.pool
        self.on_message, end_s = on_message, cluster.now_s + _EPISODE_S_MAX
        while pool or not is_done():
            now_s, size = cluster.now_s, len(pool)
            if now_s > end_s:
                raise Violation("progress", "the calls do not end")
            if due := [each for each in pool if each.not_before_s <= now_s]:
                (event,) = self._random.choices(due, [each.weight for each in due])
                pool.remove(event)
                if isinstance(event, Message):
                    self.log(event)
                event.run()
                # Sometimes the next event finds the work of this one half done.
                kernel.run_until(kernel.now_ns + self._random.choice((1000, *[_STEP_NS] * 9)))
            else:
                kernel.run_until(kernel.now_ns + 20 * _STEP_NS, lambda size=size: len(pool) > size)
        self.on_message = None
        self._requests.clear()

    def _offer(self, send, connection, call, *, is_response):
        number, subject = self._requests[call]
        source, target = (connection._machine, connection._target)[:: -1 if is_response else 1]
        weight = self._weight(source, target, subject, is_response)
        route = {"source": source, "target": target, "connection": connection}
        self.pool.append(
            Message(send, weight, subject=subject, number=number, is_response=is_response, **route)
        )
        self.on_message(self.pool[-1])

    def _weight(self, source, target, subject, is_response):
        if source in self._starting or target not in self._cluster.machines:
            # A delay would only equal a later start or end, and give the judge more serial orders.
            self._starting.discard(source)
            return AT_ONCE
        share = 0.85 if is_response or self._is_slow.get(source) else 0.1
        if "Snapshot" in subject:  # a step waits for all responses, so only its requests can race
            share = 0.0 if is_response else 0.4
        if self._random.random() >= share:
            return _SOON
        if is_response:
            return _STALE_RESPONSE
        return _LATE_RESOLVE if subject.startswith("RESOLVE") else _SLOW_REQUEST

    @contextmanager
    def installed(self):
        """Routes the simulator's messages through this scheduler."""
        to_server = SimulatedConnection._carry_to_server
        to_client = SimulatedConnection._carry_to_client
        send_batch = self._cluster.network.send_batch

        def request(connection, deliver):
            send = partial(to_server, connection, deliver)
            if self.on_message is None or getattr(deliver, "func", None) != connection._serve:
                return send()
            _number, call, path, data, _timeout_s = deliver.args
            self._requests[call] = len(self._requests) + 1, _describe(path, data)
            return self._offer(send, connection, call, is_response=False)

        def response(connection, deliver):
            send = partial(to_client, connection, deliver)
            call = getattr(getattr(deliver, "func", None), "__self__", None)
            if call not in self._requests:
                return send()
            return self._offer(send, connection, call, is_response=True)

        def batch(source, target, deliver):
            if (source, target) not in self.held_links:
                return send_batch(source, target, deliver)
            self.held_links[source, target].append(partial(send_batch, source, target, deliver))
            return "held back"

        hooks = {"_carry_to_server": request, "_carry_to_client": response}
        with (
            patch.multiple(SimulatedConnection, **hooks),
            patch.object(self._cluster.network, "send_batch", batch),
        ):
            yield self


def _describe(path, data):
    """Returns the subject of a request."""
    method = path.rpartition("/")[2]
    if method != "Batch":
        return method
    request, sections = kv_pb2.BatchRequest.FromString(data), []
    for partition, kind, body in zip(
        request.partition_ids, request.kinds, request.bodies, strict=True
    ):
        name = kv_pb2.SectionKind.Name(kind).removeprefix("SECTION_KIND_")
        if kind == kv_pb2.SECTION_KIND_WRITE:
            kinds = dict.fromkeys(decode_command(body).kinds)
            name = "+".join(OperationKind(each).name for each in kinds)
        sections.append(f"{_READ_NAMES.get(name, name)} in p{partition}")
    return ", ".join(sections) or method
