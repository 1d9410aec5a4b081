"""Checks Jepsen's logs of an etcd register as `kvstore verify` would, and prints each verdict.

Other checkers have published their verdicts on these logs, so the output tests our judge against
code that we did not write (docs/internals/testing.md). A log has one line per event, in the order
of time:

```
INFO  jepsen.util - 2   :invoke   :cas   [3 0]
INFO  jepsen.util - 2   :ok       :cas   [3 0]
```
"""

import argparse
import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.judgement import Verdict
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome

_LINE: Final = re.compile(
    r"INFO\s+jepsen\.util\s+-\s+(\d+)\s+:(invoke|ok|fail|info)\s+:(read|write|cas)"
    r"\s+(nil|\d+|\[\d+ \d+\]|:timed-out)"
)
_KINDS: Final = {"read": OpKind.GET, "write": OpKind.PUT, "cas": OpKind.CAS}


class _Event(NamedTuple):
    """The start or the end of a call. The number of its line serves as its time."""

    line: int
    client: int
    type: str
    kind: OpKind
    value: str


def convert(log: str) -> History:
    """Returns the history of a log. Raises ValueError, naming a line that makes no sense."""
    history, calls = History(), dict[int, _Event]()
    for event in _events(log):
        call = calls.pop(event.client, None)
        if event.type == "invoke" and call is None:
            calls[event.client] = event
        elif event.type != "invoke" and call is not None and call.kind is event.kind:
            history.add(_operation(call, event))
        else:
            raise ValueError(f"line {event.line} does not follow from its client's previous line")
    for call in calls.values():
        history.add(_operation(call, None))
    return history


def _events(log: str) -> Iterator[_Event]:
    for number, line in enumerate(log.splitlines(), 1):
        if match := _LINE.fullmatch(line.strip()):
            yield _Event(number, int(match[1]), match[2], _KINDS[match[3]], match[4])
        elif line.strip():
            raise ValueError(f"line {number} is not a read, write or cas of Jepsen's register test")


def _operation(call: _Event, end: _Event | None) -> Operation:
    """Returns the operation from `call` to `end`. A cas that fails has found another value."""
    if end is not None and (end.type == "info" or end.value == ":timed-out"):
        end = None
    is_cas = call.kind is OpKind.CAS
    if end is None:
        outcome = OpOutcome.UNKNOWN
    else:
        outcome = OpOutcome.OK if end.type == "ok" or is_cas else OpOutcome.FAIL
    expected, _, written = call.value.strip("[]").rpartition(" ")
    has_read = call.kind is OpKind.GET and outcome is OpOutcome.OK
    return Operation(
        client=call.client,
        op=call.kind,
        key=b"register",
        invoked_ns=call.line,
        outcome=outcome,
        returned_ns=None if end is None else end.line,
        input=_value(written),
        expected=expected.encode() if is_cas else None,
        output=_value(end.value) if end is not None and has_read else None,
        applied=end.type == "ok" if end is not None and is_cas else None,
    )


def _value(text: str) -> bytes | None:
    return None if text == "nil" else text.encode()


def main(arguments: Sequence[str]) -> int:
    """Returns the exit code: 0 whatever the verdicts are, and 2 if a log cannot be read."""
    parser = argparse.ArgumentParser(
        prog="python -m tools.jepsen_logs", description=__doc__.partition("\n")[0]
    )
    parser.add_argument("folder", type=Path, metavar="DIR", help="a folder of *.log files")
    folder = parser.parse_args(arguments).folder
    paths = sorted(folder.glob("*.log"))
    if not paths:
        print(f"{folder} has no *.log files", file=sys.stderr)
        return 2
    for path in paths:
        try:
            history = convert(path.read_text())
        except (OSError, ValueError) as problem:
            print(f"{path}: {problem}", file=sys.stderr)
            return 2
        if not history.operations:
            print(f"{path} is empty, and gets no verdict", file=sys.stderr)
            continue
        verdict = judge(history).verdict
        print(path.name, "linearizable" if verdict is Verdict.FINE else verdict.value, flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
