"""`make models` passes no model in vain."""

import shutil

import pytest

from tests.models import spin
from tests.models.check import Model, problems_of

pytestmark = pytest.mark.skipif(not shutil.which("spin"), reason="needs spin")

INCOMPLETE = "the search is incomplete"
CASES = {
    "violation": ('printf("a step\\n"); assert(n)', "an assertion fails with N=2\na step\n"),
    "unreached": ("outcome(begun); n == N; outcome(done)", "the outcome done is never reached"),
    "harmless-bug": ("n = planted(a_bug)", "the planted bug a-bug is not found"),
    "too-deep": ("do :: n < 20000 -> n++ od", INCOMPLETE),
    "too-large": ("do :: n < 1 << 28 -> if :: n = 2 * n + 1 :: n = 2 * n + 2 fi od", INCOMPLETE),
    "bad-index": ("n = N; n = array[n]", INCOMPLETE),
    "bad-syntax": ("fi", INCOMPLETE),
}


@pytest.mark.parametrize(("body", "expected"), CASES.values(), ids=CASES)
def test_a_faulty_model_fails(body, expected, tmp_path, monkeypatch):
    monkeypatch.setattr(spin, "MEMORY_MB_MAX", 80)
    path = tmp_path / "model.pml"
    path.write_text(f'#include "common.h"\nmtype = {{a_bug}}; int n, array[N];\ninit {{ {body} }}')
    (problem,) = problems_of(Model(path, "N=2"))
    assert problem.startswith(expected)
