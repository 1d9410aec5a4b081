"""A node notes where the term of its start has ended, however the entries fall into batches."""

from itertools import combinations, pairwise
from types import SimpleNamespace

import pytest

from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.cluster.watermarks import LogStart
from kvstore.codec.results import encode_results
from kvstore.server.node.outdated.starts import LogStarts

TERMS = [2, 2, 3, 3]
ENTRIES = [Entry(11 + at, term, EntryKind.NORMAL, b"") for at, term in enumerate(TERMS)]


@pytest.mark.parametrize("cuts", [c for size in range(4) for c in combinations((1, 2, 3), size)])
def test_a_start_ends_at_the_last_entry_of_its_term(cuts):
    starts, state = LogStarts({}), SimpleNamespace(group=1, term=2, revision=110)
    starts.begin(1, run=7, term=2)
    for first, end in pairwise((0, *cuts, len(ENTRIES))):
        work = [(state, entries := ENTRIES[first:end])]
        before = starts.positions_before(work)
        state.term, state.revision = entries[-1].term, 100 + entries[-1].index
        starts.finish(before, work, [[encode_results([100 + each.index]) for each in entries]])
    assert starts.by_group == {1: (LogStart(7, 2, index=12, revision=112),)}
