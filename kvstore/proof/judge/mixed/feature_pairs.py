"""Counts the pairs of features that concurrent calls used on the same key."""

from collections import Counter
from collections.abc import Iterable
from itertools import combinations_with_replacement, product
from typing import Final

from kvstore.proof.judge.call import Feature
from kvstore.proof.judge.operation import Operation


def _pair(one: Feature, other: Feature) -> str:
    return " + ".join(sorted((one.value, other.value)))


FEATURE_PAIRS: Final = frozenset(_pair(*each) for each in combinations_with_replacement(Feature, 2))
"""All pairs of features, including each feature paired with itself."""


def count_feature_pairs(operations: Iterable[Operation]) -> Counter[str]:
    """Counts, for each pair of features, how often they were used concurrently on one key.

    Only successful calls count.
    """
    counts: Counter[str] = Counter()
    in_flight: list[tuple[int, set[bytes], tuple[Feature, ...]]] = []
    for each in sorted(operations, key=lambda each: each.invoked_ns):
        if each.call is None or not each.is_ok:
            continue
        keys = {access.key for access in each.call.accesses}
        in_flight = [other for other in in_flight if other[0] > each.invoked_ns]
        for _end_ns, other_keys, features in in_flight:
            if not keys.isdisjoint(other_keys):
                counts.update({_pair(*both) for both in product(each.call.features, features)})
        in_flight.append((each.returned_ns or 0, keys, each.call.features))
    return counts
