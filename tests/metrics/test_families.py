"""Metrics are named by Prometheus's conventions, and written in its format."""

import re
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from kvstore.cluster.ids import member_of
from kvstore.server.metrics.catalogue import FAMILIES
from kvstore.server.metrics.families import MetricFamily, gauge
from kvstore.system.exposition import MetricKind, metric_lines
from kvstore.system.histogram import BOUNDS_S, Histogram

ALL = [family for each in FAMILIES.values() for family in each]
NOWHERE: Any = None
"""Sources that are not read."""


@pytest.mark.parametrize("family", ALL, ids=lambda family: family.name)
def test_a_metric_name_shows_its_unit_and_kind(family: MetricFamily) -> None:
    assert re.fullmatch(r"(kvstore|process)(_[a-z0-9]+)+", family.name)
    assert family.name.endswith("_total") == (family.kind is MetricKind.COUNTER)
    assert not re.search(r"_(ms|us|ns|kb|mb|mib|percent)\b", family.name)
    assert (family.kind is MetricKind.HISTOGRAM) <= family.name.endswith("_seconds")
    assert re.fullmatch(r"[A-Z0-9].*\.", family.help)
    assert "|" not in family.help + family.alert_when, "it appears in a Markdown table"


def test_metric_names_are_unique() -> None:
    assert len({family.name for family in ALL}) == len(ALL)


def test_histogram_buckets_are_cumulative() -> None:
    histogram = Histogram()
    for took_s, times in ((BOUNDS_S[0], 1), (BOUNDS_S[0] * 1.01, 2), (1e9, 4)):
        histogram.observe(took_s, times)
    lines = list(
        metric_lines("f_seconds", MetricKind.HISTOGRAM, "Help.", ("l",), {("x",): histogram})
    )
    assert lines[:4] == [
        "# HELP f_seconds Help.",
        "# TYPE f_seconds histogram",
        'f_seconds_bucket{l="x",le="0.0001"} 1',
        'f_seconds_bucket{l="x",le="0.00015"} 3',
    ]
    assert lines[-3:] == [
        'f_seconds_bucket{l="x",le="+Inf"} 7',
        f'f_seconds_sum{{l="x"}} {histogram.sum_s}',
        'f_seconds_count{l="x"} 7',
    ]


def test_labels_are_escaped() -> None:
    lines = list(metric_lines("f", MetricKind.GAUGE, "Help.", ("l",), {('a"b\\c\nd',): 1.5}))
    assert lines[-1] == r'f{l="a\"b\\c\nd"} 1.5'


def test_a_scalar_metric_has_no_labels() -> None:
    family = gauge("f", "Help.", lambda _: 7)
    assert list(family.lines(NOWHERE))[-1] == "f 7"


@pytest.mark.parametrize(
    ("is_voter", "match", "lags"), [(False, 0, []), (False, 10, [49_990]), (True, 0, [50_000])]
)
def test_a_new_replica_has_no_lag_until_its_snapshot_has_arrived(
    is_voter: bool, match: int, lags: list[int]
) -> None:
    peer = SimpleNamespace(replica=member_of(2, 0), match=match, lag=50_000 - match)
    leader, sources = Mock(voters={peer.replica} if is_voter else set()), Mock()
    leader.core.status().peers = [peer]
    sources.this_node.host.replicas = {1: leader}
    (family,) = (each for each in ALL if each.name == "kvstore_raft_lag_entries")
    found: Any = family.read(sources)
    assert list(found.values()) == lags
