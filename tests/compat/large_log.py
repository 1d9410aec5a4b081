"""A log in which apply truncates records, because each command names over 4 MiB of values.

`python -m tests.compat.large_log` prints it as input for replay_logs.py.
"""

import json
import sys

from kvstore.codec.change import Action
from kvstore.codec.command import RULES, OperationKind, encode_command, with_clock, with_rules
from kvstore.codec.record import HEADER_BYTES
from kvstore.codec.transaction import Comparison, Relation, Subject
from kvstore.codec.watch.history import RetentionCommand, encode_retention
from kvstore.server.storage.apply.stored_records import PREFIX_BYTES, WHOLE_BYTES_MAX
from tests.storage.apply import partition as step

BALLAST = [b"ballast/%d" % number for number in range(4)]
"""These keys use up the budget for whole records."""
LONG = b"1" * (3 * PREFIX_BYTES) + b"end"
KEYS = [b"key/%d" % number for number in range(12)]


def _command(*steps: step.Step) -> bytes:
    parts = step.operations(*steps)
    return with_clock(encode_command(parts.kinds, parts.keys, parts.arguments, timed=True), 1000)


def _uses_of_long_values() -> list[step.Step]:
    def compare(key: bytes, relation: Relation, operand: bytes) -> step.Step:
        comparison = Comparison(key, Subject.VALUE, relation, operand)
        return step.transaction([comparison], [step.get(key), step.delete(key)])

    return [
        step.put(KEYS[0], b"short"),
        step.delete(KEYS[1]),
        step.change(KEYS[2], Action.PUT, b"short", returns_previous=True),
        step.change(KEYS[3], Action.DELETE, if_value=LONG),
        step.change(KEYS[4], Action.DELETE, if_value=LONG[:PREFIX_BYTES]),
        step.change(KEYS[5], Action.TOUCH, ttl_ms=5000),
        step.append(KEYS[6], b"more", limit=2 * len(LONG)),
        step.append(KEYS[7], b"more", limit=len(LONG)),
        step.increment(KEYS[8], 1),
        compare(KEYS[9], Relation.EQUAL, LONG),
        compare(KEYS[10], Relation.LESS, LONG[:-1]),
        compare(KEYS[11], Relation.LESS, LONG + b"!"),
    ]


def large_log() -> list[bytes]:
    """Uses long values under the first and the current rules, and then with a change history."""
    value = b"x" * (WHOLE_BYTES_MAX // len(BALLAST) - HEADER_BYTES)
    ballast = _command(*(step.put(key, value) for key in BALLAST))
    fill = _command(*(step.put(key, LONG) for key in KEYS))
    reads = [step.change(key, Action.DELETE, if_value=b"other") for key in BALLAST]
    use = _command(*reads, *_uses_of_long_values())
    retention = encode_retention(RetentionCommand(is_enabled=True, previous=True))
    history = encode_command(bytes([OperationKind.HISTORY]), [b""], [retention])
    return [fill, ballast, use, fill, with_rules(use, RULES), history, fill, with_rules(use, RULES)]


if __name__ == "__main__":
    json.dump([[command.hex() for command in large_log()]], sys.stdout)
