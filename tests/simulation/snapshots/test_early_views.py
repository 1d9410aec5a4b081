"""A node without prepared transactions opens its views as soon as it has paused."""

from typing import Any

import pytest

from tests.simulation.snapshots.steps import OPEN, RESUME, at, is_step, read_snapshot, sent
from tests.simulation.snapshots.test_one_moment import FIRST, LAST, intents, lasting_intents
from tests.simulation.stage import Stage

__all__ = ["lasting_intents"]

pytestmark = pytest.mark.usefixtures("client_runs_needed_steps")


def test_a_snapshot_beside_plain_writes_needs_no_step_to_open(stage: Stage) -> None:
    reader, writer = stage.program(), stage.program()
    writer.run(writer.kv.put(FIRST, "old"))
    reading = reader.start_until(read_snapshot(reader.kv), at(RESUME))
    writing = writer.start(writer.kv.put(FIRST, "new"))
    stage.wait(0.2)
    assert not writing.done()
    reader.release()
    assert (stage.result(reading), sent(reader, OPEN)) == ({FIRST: "old"}, [])


@pytest.mark.usefixtures("lasting_intents")
def test_only_the_node_with_a_prepared_transaction_waits_for_that_step(stage: Stage) -> None:
    reader, writer = stage.program(), stage.program()

    async def write(txn: Any) -> None:
        txn.put(FIRST, "1")
        txn.put(LAST, "1")

    writer.run(writer.kv.run(write))
    assert intents(stage)
    assert reader.run(read_snapshot(reader.kv)) == {FIRST: "1", LAST: "1"}
    assert [node for node, each in reader.sent if is_step(each, OPEN)] == [stage.leader(0).name]
