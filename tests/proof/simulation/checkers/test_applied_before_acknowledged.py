"""The checker that only applied writes are acknowledged to clients."""

import pytest

from kvstore.cluster.raft.messages import Entry
from kvstore.codec.command import OperationKind, encode_command
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.states import AppliedBeforeAcknowledged
from tests.proof.simulation.checkers.observations import TWO, ObservedReplica, entry


def puts(index: int, **values: bytes) -> Entry:
    keys = [name.encode() for name in values]
    kinds = bytes([OperationKind.PUT] * len(keys))
    return entry(index, 1, encode_command(kinds, keys, list(values.values())))


LOG = [entry(1, 1), puts(2, a=b"1", b=b"2"), puts(3, a=b"3")]


@pytest.fixture
def checker() -> AppliedBeforeAcknowledged:
    """A replica has applied the first two entries of LOG, and holds the third."""
    checker, replica = AppliedBeforeAcknowledged(), ObservedReplica()
    checker.on_change(replica.change(log=LOG))
    checker.on_change(replica.change(log=LOG, commit=2, applied=2))
    return checker


@pytest.mark.parametrize(("key", "value"), [(b"a", b"1"), (b"b", b"2")])
def test_an_applied_write_may_be_acknowledged(
    checker: AppliedBeforeAcknowledged, key: bytes, value: bytes
) -> None:
    checker.on_done(key, value)


@pytest.mark.parametrize(("key", "value"), [(b"a", b"3"), (b"a", b"2"), (b"c", b"1")])
def test_an_acknowledged_write_that_no_replica_applied_is_found(
    checker: AppliedBeforeAcknowledged, key: bytes, value: bytes
) -> None:
    with pytest.raises(Violation, match="no replica has applied that"):
        checker.on_done(key, value)


def test_a_write_applied_by_any_replica_may_be_acknowledged(
    checker: AppliedBeforeAcknowledged,
) -> None:
    other = ObservedReplica(TWO)
    checker.on_change(other.change(log=LOG))
    checker.on_change(other.change(log=LOG, commit=3, applied=3))
    checker.on_done(b"a", b"3")


def test_writes_applied_after_a_restart_may_be_acknowledged(
    checker: AppliedBeforeAcknowledged,
) -> None:
    replica = ObservedReplica()
    checker.on_change(replica.change(log=LOG, commit=2, applied=2))
    checker.on_change(replica.change(log=LOG, commit=3, applied=3))
    checker.on_done(b"a", b"3")
