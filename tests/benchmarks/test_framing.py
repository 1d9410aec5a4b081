"""The comparison of grpcio with our own framing."""

import re

import pytest

from benchmarks.framing import table


@pytest.mark.process
def test_both_ends_of_both_libraries_are_timed():
    (row,) = table([2], rounds=1, calls=50).splitlines()[2:]
    assert re.fullmatch(r"\| 2 (\| [1-9]\d* µs ){4}\| [\d.]+ \|", row)
