"""The fast path for plain puts and deletes gives the results and bytes of the general path."""

from unittest.mock import patch

from hypothesis import HealthCheck, Phase, example, given, settings
from hypothesis import strategies as st

from kvstore.codec.command import OperationKind, encode_command
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.storage.apply import applier
from kvstore.server.storage.apply.simple_writes import SimpleWrites
from tests.storage.apply.test_determinism import commands, everything, one_by_one, retention_entries

PUT = encode_command(bytes([OperationKind.PUT]), [b"key"], [b"value"])
DELETE = encode_command(bytes([OperationKind.DELETE]), [b"key"], [b""])


def applied(log: list[bytes]) -> tuple[int, list[bytes], dict[bytes, bytes]]:
    """Returns how many entries took the fast path, the results, and the stored bytes."""
    engine = MemoryEngine()
    with patch.object(applier, "SimpleWrites", side_effect=SimpleWrites) as fast_path:
        results = one_by_one(engine, log)
    return fast_path.call_count, results, everything(engine)


@settings(
    max_examples=40,
    derandomize=True,
    phases=(Phase.explicit, Phase.generate),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
@given(st.lists(commands() | commands() | commands() | retention_entries(), max_size=20))
@example([PUT, DELETE, DELETE, PUT])
def test_both_paths_give_the_same_results_and_bytes(log: list[bytes]) -> None:
    fast_entries, *fast = applied([PUT, *log])
    with patch.object(applier, "_may_delete_expired_key", return_value=True):
        general_entries, *general = applied([PUT, *log])
    assert fast_entries > general_entries == 0
    assert fast == general
