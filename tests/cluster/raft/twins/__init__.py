"""Model-based tests: parts of the core against twins, which are slow but obviously correct models.

Each twin is defined near the test that uses it, and reuses nothing that the real implementation
computes. The cases are the same in every run.
"""

from hypothesis import settings

CASES = settings(derandomize=True, max_examples=200)
"""The Hypothesis settings for tests of functions."""

STATEFUL_RUNS = settings(derandomize=True, max_examples=80, stateful_step_count=50)
"""The Hypothesis settings for state machines: the number of runs, and of steps per run."""
