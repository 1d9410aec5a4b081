"""The Redis commands that a race may name. They use the same keys as the calls of calls.py."""

from math import inf

from kvstore import OutcomeUnknown, Unavailable
from tests.simulation.races.serial_order import Step, sees

DATABASE = "redis/0/"


async def read_apart(call):
    """Reads keys of two partitions, with MGET or in a MULTI."""
    call.begin(keys := call.keys_apart())
    names = [_name(call, key) for key in keys]
    gets = ["MULTI", *[f"GET {name}" for name in names], "EXEC"]
    lines = call.random.choice(([f"MGET {' '.join(names)}"], gets))
    values = _result(await call.program.redis.ask(*lines))
    seen = {key: value and value.encode() for key, value in zip(keys, values, strict=True)}
    call.end(seen, sees(seen))


async def multi(call):
    """Appends to some keys in a transaction. An append that applies twice shows in the value."""
    suffixes = {key: call.value() for key in call.some_keys()}
    call.begin(suffixes, _appended(suffixes))
    lengths = _result(await call.program.redis.ask("MULTI", *_appends(call, suffixes), "EXEC"))
    call.end(lengths, _appended(suffixes, lengths))


async def pipeline(call):
    """Appends to some keys in order. Each command has an outcome of its own."""
    redis, start_s = call.program.redis, call.episode.cluster.now_s
    call.begin(suffixes := {key: call.value() for key in call.some_keys()})
    await redis.ask(*_appends(call, suffixes))
    arrivals, previous = redis.arrivals[-len(suffixes) :], None
    call.end([reply for _end_s, reply in arrivals])
    for (key, suffix), (end_s, reply) in zip(suffixes.items(), arrivals, strict=True):
        text = f"{call.program.name}: APPEND {key} {suffix} -> {reply}"
        try:
            effect = _appended({key: suffix}, [_result(reply)])
        except OutcomeUnknown:
            call.steps.append(Step(text, start_s, inf, _appended({key: suffix}), previous))
        except Unavailable:
            continue
        else:
            call.steps.append(previous := Step(text, start_s, end_s, effect, previous))


def _name(call, key):
    return call.episode.prefix.removeprefix(DATABASE) + key


def _appends(call, suffixes):
    return [f"APPEND {_name(call, key)} {suffix.decode()}" for key, suffix in suffixes.items()]


def _appended(suffixes, lengths=None):
    def effect(state):
        values = {key: state.get(key, b"") + suffix for key, suffix in suffixes.items()}
        return values if lengths in (None, list(map(len, values.values()))) else None

    return effect


def _result(reply):
    """Returns `reply`, or raises the error that the Python client has for the same outcome."""
    if not isinstance(reply, str):
        return reply
    if reply.startswith("-UNKNOWN"):
        raise OutcomeUnknown(reply)
    assert reply.startswith("-TRYAGAIN"), reply
    raise Unavailable(reply)
