"""The race search replays, and explains a failure."""

import pytest

from kvstore.proof.judge.finding import Violation
from tests.simulation.races import calls, faults
from tests.simulation.races.search import search
from tests.simulation.races.serial_order import sees


def test_a_seed_replays():
    def run(seed):
        return search(seed, calls.write_two, calls.get, episodes=3, faults=[faults.late_message])

    assert run(1) == run(1) != run(2)


def test_a_false_promise_fails_with_its_calls_and_messages():
    async def get_all_at_once(call):
        call.begin("keys")
        seen = {key: await call.kv.get(key) for key in call.keys}
        call.end(seen, sees(seen))

    with pytest.raises(Violation, match="no order explains this step") as failure:
        search(1, get_all_at_once, calls.flip_all, episodes=100, calls=3)
    (story,) = failure.value.__notes__
    for part in "of seed 1", "get_all_at_once keys -> {", "PREPARE in p", "response to COMMIT":
        assert part in story


@pytest.mark.slow
def test_a_rejection_names_no_revision_of_a_key_that_was_absent_when_the_reads_held():
    search(3, calls.read_and_reject, calls.flip_all, episodes=20, calls=4)
