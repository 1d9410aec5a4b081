"""Fuzzes every decoder with damaged bytes: `python -m tests.codec.fuzz --seconds 600`.

A decoder must return or raise CodecError, and do so quickly. Decoders are discovered by name, and
each is fuzzed with mutations of the samples that it accepts.
"""

import base64
import importlib
import pkgutil
import time
from collections.abc import Callable
from functools import cache, partial
from random import Random
from typing import Any

import kvstore.codec
from kvstore.cluster.ids import PartitionId
from kvstore.codec import change, read_only, results, scan, steps, tokens, transaction
from kvstore.codec.backup import encode_rows
from kvstore.codec.byteslist import CodecError, checksum, encode_optional_list
from kvstore.codec.change import Action, ChangeStatus, Mutation
from kvstore.codec.command import OperationKind, RequestId, encode_command
from kvstore.codec.limits import Limits
from kvstore.codec.read_level import encode_level_read
from kvstore.codec.record import encode_record
from kvstore.codec.transaction import (
    Comparison,
    Operations,
    PartitionTransaction,
    RangeCheck,
    Relation,
    Subject,
    encode_range_check,
)
from kvstore.codec.watch import events, history
from kvstore.errors import InvalidArgument
from kvstore.server.service.kv.validate import check_command
from tests.codec.meta import test_meta_codec as meta
from tests.security import test_access_format as access
from tests.support.fuzzing import damaged, main

Decoder = Callable[[bytes], object]

CASE_S_MAX = 1.0
ID = bytes(range(16))
RECORD = encode_record(b"value", 1, 2, 3, 4)
CHANGES = [
    change.encode_change(each)
    for each in (
        Mutation(Action.PUT, b"v", if_revision=1, ttl_ms=5, fence=change.Fence(b"lock", 7)),
        Mutation(Action.INCREMENT, change.increment_operand(1, -1)),
        Mutation(Action.APPEND, change.append_operand(9, b"more")),
        Mutation(Action.DELETE, if_value=b"old", returns_previous=True),
    )
]
TRANSACTION = PartitionTransaction(
    [Comparison(b"a", Subject.VERSION, Relation.LESS, bytes(8))],
    Operations(b"\1\3\5", [b"a", b"b", b"c"], [b"v", CHANGES[0], b""]),
    Operations(),
)
RANGE = RangeCheck(b"a", b"b", 1, 2)
WITH_RANGE = PartitionTransaction([], TRANSACTION.then, Operations(), [RANGE])
ARGUMENTS = [
    (OperationKind.CHANGE, CHANGES[0]),
    (OperationKind.TRANSACTION, transaction.encode_transaction(TRANSACTION)),
    (OperationKind.TRANSACTION, transaction.encode_transaction(WITH_RANGE)),
    (OperationKind.PREPARE, steps.encode_prepare(steps.Prepare(ID, 9, b"home", TRANSACTION))),
    (OperationKind.COMMIT, steps.encode_commit(steps.Commit(ID, 1, 2, [3], [b"k"], TRANSACTION))),
    (OperationKind.RESOLVE, steps.encode_resolve(steps.Resolve(ID, 1, 2))),
    (OperationKind.ABORT, steps.encode_abort(ID)),
    (OperationKind.FORGET, steps.encode_forget(ID, 1)),
    (OperationKind.RENEW, steps.encode_renew(ID, 1, 2)),
    (OperationKind.TIME_OUT, steps.encode_abort(ID)),
]
TEXTS = [
    tokens.encode_cursor(tokens.Cursor("id", b"a", None, True, b"b", 7, {0: 1, 1: 2})),
    tokens.encode_watch_cursor(tokens.WatchCursor("id", b"a", b"b", b"", {0: 1})),
    tokens.encode_session_token("id", {0: 1, 5: 2}),
]
READ_ONLY = read_only.ReadOnlyPrefix(b"app/", b"owner", "moved")
SAMPLES = [
    *CHANGES,
    *(argument for _kind, argument in ARGUMENTS),
    *(
        encode_command(bytes([kind]), [b"a"], [argument], RequestId(ID, 2, 1, 0), timed=timed)
        for kind, argument in ARGUMENTS
        for timed in (False, True)
    ),
    *(base64.urlsafe_b64decode(text + "==")[:-4] for text in TEXTS),
    RECORD,
    encode_range_check(RANGE),
    encode_rows([b"a", b"b"], [RECORD, RECORD]),
    encode_optional_list([b"a", None]),
    encode_level_read(1, [b"a", b"b"]),
    change.encode_change_result(change.ChangeResult(ChangeStatus.DONE, 1, RECORD)),
    events.encode_events(events.Events([1, 2], b"\1\2", [b"a", b"b"], [b"v", b""], [None, RECORD])),
    history.encode_retention(history.RetentionCommand(True, 5)),
    history.encode_head(history.HistoryHead((history.HistoryPoint(1, 2, 3),))),
    results.encode_results([1, 2], [None, b"extra"]),
    results.encode_refusal(results.CommandOutcome.FORGOTTEN, 1),
    read_only.encode_read_only_prefix(READ_ONLY),
    read_only.encode_read_only_change(read_only.ReadOnlyChange(1, READ_ONLY)),
    read_only.encode_read_only_refusal([0, 2], "moved"),
    scan.encode_scan(scan.Scan(b"a", None, 1, 2)),
    scan.encode_scan(scan.Scan(b"a", b"b", 1, 2, view_action=scan.ViewAction.OPEN, view=1)),
    scan.encode_scan(scan.Scan(b"a", b"b", 1, 2, pattern=scan.KeyPattern(b"a*[b]", 0))),
    scan.encode_page(scan.Page([b"a"], [RECORD], True, 5)),
    steps.encode_txn_status(steps.TxnStatus(steps.TxnStatusKind.COMMITTED, 1, 2, [3], [b"k"])),
    steps.encode_holder(steps.Holder(ID, 1, 2)),
    steps.encode_step_result(steps.StepResult(steps.StepStatus.HELD, rest=b"key")),
    *(meta.SMALL_BYTES, meta.LEVELLED_BYTES, meta.LEADERS_BYTES, meta.INCARNATIONS_BYTES),
    *(data for _command, data in meta.LATER_COMMANDS),
    *(access.ACCESS_BYTES, access.encode_access_change(access.CHANGE)),
]
JSON_WORDS = (b"[" * 2000, b"9" * 5000, b"-1", b"1e400", b"null", b"[]", b"\\ud800", b"0", b'"')


def decode_with_checksum(decode: Callable[[str], object], body: bytes) -> object:
    """Decodes a cursor or token with a valid checksum, so that the decoder reaches its body."""
    data = body + checksum(body).to_bytes(4, "little")
    return decode(base64.urlsafe_b64encode(data).rstrip(b"=").decode())


def is_accepted(decode: Decoder, data: bytes) -> bool:
    try:
        decode(data)
    except CodecError, InvalidArgument:
        return False
    return True


@cache
def targets() -> list[tuple[str, Decoder, list[bytes]]]:
    """Returns each decoder with its name and its samples."""
    names = [f"kvstore.codec.{each.name}" for each in pkgutil.iter_modules(kvstore.codec.__path__)]
    decoders: dict[str, Any] = {
        name: partial(decode_with_checksum, found) if module is tokens else found
        for module in map(importlib.import_module, [*names, "kvstore.security.access_format"])
        for name, found in vars(module).items()
        if name.startswith("decode_") and found.__module__ == module.__name__
    }
    decoders["check_command"] = lambda body: check_command(body, PartitionId(0), 1, Limits())
    return [
        (name, decode, [each for each in SAMPLES if is_accepted(decode, each)] or SAMPLES)
        for name, decode in decoders.items()
    ]


def case(random: Random) -> str:
    """Runs one decoder on one damaged sample, and returns the outcome."""
    name, decode, samples = random.choice(targets())
    sample = random.choice(samples)
    data = damaged(random, sample, JSON_WORDS) if sample[:2] == b'{"' else damaged(random, sample)
    began_s = time.process_time()
    outcome = name if is_accepted(decode, data) else "refused"
    assert time.process_time() - began_s < CASE_S_MAX
    return outcome


if __name__ == "__main__":
    main(case)
