"""The marker of tests that slow down the reads of real processes."""

import pytest

from kvstore.proof.chaos.slow_reads import why_reads_cannot_be_slowed

_obstacle = why_reads_cannot_be_slowed()
needs_slow_reads = pytest.mark.skipif(_obstacle is not None, reason=str(_obstacle))
