"""Rewrites a group's state for a recovered cluster (cluster/recovery.py).

Replicas with equal states still have equal states afterwards, and repeating a rewrite changes
nothing.
"""

from collections.abc import Container

from kvstore.cluster.ids import Index, Term
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.configuration_format import encode_configuration
from kvstore.codec.watch.events import public_txn_name
from kvstore.codec.watch.history import HistoryHead, HistoryPoint, encode_head
from kvstore.server.storage.state.partition_state import PartitionState
from kvstore.server.storage.state.position import encode_position


def fast_forward_partition(
    state: PartitionState,
    index: Index,
    term: Term,
    configuration: Configuration,
    committed: Container[bytes],
    *,
    starts_history: bool = False,
    ends_exact_fences: bool = False,
) -> None:
    """Advances a partition's log index and revision to `index`, in one engine write.

    Anything that refers to an earlier position then fails, instead of silently missing the
    writes that were lost: a watch cursor finds no history, and a transaction that began
    earlier is too old to commit.

    A prepared transaction is kept only if its name (`public_txn_name`) is in `committed`.
    Client sessions are kept, because they record exactly the writes that survived. `state`
    must not be used afterwards.

    With `ends_exact_fences`, the partition refuses the exact fences of all earlier holders. It may
    have lost the entries in which their locks passed to others.

    With `starts_history`, a new history begins at `index`, as if a client had asked for it. Only
    a stored plan of releases 0.13.0 to 0.15.0 asks for that.
    """
    batch = state.engine.new_batch()
    batch.delete_range(state.history.prefix, state.history.end)
    if starts_history:
        head = HistoryHead((HistoryPoint(state.clock_ms, index, 0),))
        batch.put(state.history.prefix, encode_head(head))
    for name, intent in list(state.intents.items()):
        if public_txn_name(intent.step.id) not in committed:
            state.intents.set(name, None)
    for name, txn_status in state.txn_statuses.transactions():
        if not txn_status.is_decided:  # a lease would override the minimum start index
            state.txn_statuses.set(name, None)
    state.txn_statuses.set_min_start_index(index)
    if ends_exact_fences:
        state.txn_statuses.set_recovery_index(index)
    state.write_tables(batch)
    position = encode_position(index, index, term, state.clock_ms, state.forgotten_through)
    batch.put(state.state_key, position)
    batch.put(state.configuration_key, encode_configuration(configuration))
    state.engine.write(batch)
