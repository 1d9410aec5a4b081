"""Outages of a stage, and keys that show what they have done to TTLs."""

from tests.simulation.stage import key_in

TOKEN, SESSION = key_in(0, "token/"), key_in(0, "session/")
HOUR_S = 3600
SESSION_S = 1_000_000
LATE_S_MAX = 72


def run(stage, call):
    """Returns the result of `call` on a new client."""
    program = stage.program(timeout_s=50)
    result = program.run(call(program.kv))
    program.end_process()
    return result


class Keys:
    """A token with a TTL of 600 s, and a session that shows how far the clock is off."""

    def __init__(self, stage):
        self._stage, self._began_s = stage, stage.cluster.now_s
        run(stage, lambda kv: kv.put(SESSION, "x", ttl=SESSION_S))
        run(stage, lambda kv: kv.put(TOKEN, "x", ttl=600))

    def late_s(self):
        """Returns by how much the session's TTL is too long."""
        left_s = run(self._stage, lambda kv: kv.ttl(SESSION))
        return left_s - SESSION_S + self._stage.cluster.now_s - self._began_s + 0.002  # rounding


def outage(stage, seconds, nodes=None):
    """Cuts the power of `nodes`, by default all."""
    down = list(stage.cluster.nodes if nodes is None else nodes)
    for node in down:
        node.crash()
    stage.wait(seconds)
    for node in down:
        node.start()
