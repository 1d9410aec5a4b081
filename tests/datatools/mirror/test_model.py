"""Commands that run at once, stall or die keep the promises of the model, in every order."""

from __future__ import annotations

from itertools import combinations_with_replacement

import pytest

from tests.datatools.mirror import model
from tests.datatools.mirror.model import Cluster, Command, World, alone, search
from tests.datatools.mirror.model_commands import Current, Released, Undoing

COMMANDS = ("switchover A", "switchover B", "force A", "promote B", "restore A", "mirror A")
EARLIER = {
    "standby": ("mirror A",),
    "read-only standby": ("read_only_mirror A",),
    "promoted": ("mirror A", "promote B"),
    "switched": ("switchover A",),
}


def faults(
    release: type, start: str, *names: str, has_stray_writers: bool = False
) -> dict[str, list[model.Step]]:
    def command(name: str) -> Command:
        method, at = name.split()
        return Command(getattr(release, method), (at,))

    source = Cluster(is_full=start == "full", has_dead_transaction=start == "dead transaction")
    world = World(source, Cluster(), has_stray_writers=has_stray_writers)
    for name in EARLIER.get(start, ()):
        world = alone(world, command(name), "earlier")
    # A lone command must end what it has begun. After several, an operator may have to overrule.
    remedies = names if len(names) == 1 else (*names, "force A", "force B")
    return search(world, [*map(command, names)], [*map(command, remedies)])


FAULTS_OF_0_4_0 = [
    (model.LOST_WRITE, "standby", ("switchover A", "force A")),
    (model.LOST_WRITE, "empty", ("restore A", "force A")),
    (model.LOST_WRITE, "empty", ("restore A", "restore A")),
    (model.LOST_WRITE, "standby", ("mirror A", "promote B")),
    (model.HALF_RESTORE, "empty", ("switchover A", "restore A")),
    (model.HALF_RESTORE, "standby", ("mirror A", "restore A", "promote B")),
    (model.STUCK, "full", ("switchover A",)),
    (model.LEFT_READ_ONLY, "dead transaction", ("restore A",)),
]


@pytest.mark.parametrize(("fault", "start", "names"), FAULTS_OF_0_4_0)
def test_the_search_finds_the_faults_of_release_0_4_0(
    fault: str, start: str, names: tuple[str, ...]
) -> None:
    assert fault in faults(Released, start, *names)
    assert not faults(Current, start, *names)


@pytest.mark.parametrize("start", ["standby", "promoted"])
def test_the_search_finds_the_writes_that_a_mirror_of_release_0_5_0_erases(start: str) -> None:
    assert model.ERASED in faults(Undoing, start, "mirror A", has_stray_writers=True)
    assert not faults(Current, start, "mirror A", has_stray_writers=True)


@pytest.mark.parametrize("start", ["empty", "standby", "read-only standby", "promoted"])
def test_no_two_commands_erase_a_stray_write(start: str) -> None:
    commands = ("mirror A", "read_only_mirror A", "promote B", "switchover A")
    for names in combinations_with_replacement(commands, 2):
        assert not faults(Current, start, *names, has_stray_writers=True), names


@pytest.mark.parametrize("other", ["mirror A", "read_only_mirror A"])
def test_a_failback_erases_only_what_it_was_told_to_overwrite(other: str) -> None:
    assert not faults(Current, "promoted", "failback B", other, has_stray_writers=True)


@pytest.mark.parametrize("start", ["empty", "standby", "switched", "full"])
def test_any_two_commands_keep_the_promises(start: str) -> None:
    for names in combinations_with_replacement(COMMANDS, 2):
        assert not faults(Current, start, *names), names


@pytest.mark.chaos
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    ("start", "names"),
    [
        ("standby", ("switchover A", "force A", "mirror A")),
        ("standby", ("switchover A", "force A", "restore A")),
        ("standby", ("switchover A", "switchover A", "force A")),
        ("switched", ("switchover A", "switchover B", "force A")),
        ("empty", ("restore A", "restore A", "force A")),
    ],
)
def test_three_commands_keep_the_promises(start: str, names: tuple[str, ...]) -> None:
    assert not faults(Current, start, *names)
