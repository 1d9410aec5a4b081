"""Commands that each lack a precaution, to show that the search finds every kind of fault."""

from collections.abc import Sequence

from tests.datatools.mirror import model_commands as correct
from tests.datatools.mirror.model import Entry, State, Steps, World
from tests.datatools.mirror.model_commands import OTHER, require, state_of


def _allow(_entries: Sequence[Entry | None]) -> Steps:
    yield from ()


def mirror_without_a_look(run: str, source: str) -> Steps:
    state = yield from correct.claim_for_mirror(run, OTHER[source])
    mark = yield World.take_mark, source
    yield from correct.apply_mark(OTHER[source], state, mark)


def promote_without_a_warning(run: str, at: str) -> Steps:
    found = yield from state_of(at)
    yield from correct.end_mirroring(run, at, found)
    yield World.hand_over, at


def promote_whatever_is_there(run: str, at: str) -> Steps:
    yield (World.warn_of_two_primaries,)
    yield from promote_without_a_warning(run, at)


def switchover_without_a_pause(run: str, source: str) -> Steps:
    yield from correct.mirror(run, source)
    found = yield from state_of(OTHER[source])
    yield from correct.end_mirroring(run, OTHER[source], found)
    yield World.hand_over, OTHER[source], source


def switchover_that_needs_space(run: str, source: str) -> Steps:
    yield from correct.decide(run, source)
    standby = State(run, has_mark=True, is_former_source=True)
    require((yield World.swap_state, source, None, standby, Entry("decided", run)))
    yield from correct.switchover(run, source)


def restore_without_a_release(run: str, at: str) -> Steps:
    yield from correct.take(run, at, Entry("restore", run), _allow)
    if (yield World.read, at, "has_dead_transaction"):
        yield World.check_lifted, at, run
    else:
        yield from correct.restore(run, at)
