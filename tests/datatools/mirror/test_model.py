"""Commands that run at once, stall or die keep the promises of the model, in every order."""

import re
from itertools import combinations_with_replacement

import pytest

from tests.datatools.mirror import model, model_commands, model_mistakes
from tests.datatools.mirror.model import Cluster, Command, World, alone, search

COMMANDS = ("switchover A", "switchover B", "force A", "promote B", "restore A", "mirror A")
EARLIER = {
    "standby": ("mirror A",),
    "read-only standby": ("read_only_mirror A",),
    "promoted": ("mirror A", "promote B"),
    "switched": ("switchover A",),
}


def faults(start: str, *names: str, has_stray_writers: bool = False) -> dict[str, list[model.Step]]:
    def command(name: str) -> Command:
        method, at = name.split()
        return Command((vars(model_commands) | vars(model_mistakes))[method], (at,))

    source = Cluster(is_full=start == "full", has_dead_transaction=start == "dead transaction")
    world = World(source, Cluster(), has_stray_writers=has_stray_writers)
    for name in EARLIER.get(start, ()):
        world = alone(world, command(name), "earlier")
    # A lone command must end what it has begun. After several, an operator may have to overrule.
    remedies = names if len(names) == 1 else (*names, "force A", "force B")
    return search(world, [*map(command, names)], [*map(command, remedies)])


@pytest.mark.parametrize(
    ("fault", "start", "others", "mistaken"),
    [
        (model.LOST_WRITE, "standby", (), "switchover_without_a_pause A"),
        (model.LOST_WRITE, "standby", ("mirror A",), "promote_without_a_warning B"),
        (model.HALF_RESTORE, "standby", ("mirror A", "restore A"), "promote_whatever_is_there B"),
        (model.STUCK, "full", (), "switchover_that_needs_space A"),
        (model.LEFT_READ_ONLY, "dead transaction", (), "restore_without_a_release A"),
        (model.ERASED, "standby", (), "mirror_without_a_look A"),
        (model.ERASED, "promoted", (), "mirror_without_a_look A"),
    ],
)
def test_the_search_finds_a_missing_precaution(
    fault: str, start: str, others: tuple[str, ...], mistaken: str
) -> None:
    has_strays, correct = fault == model.ERASED, re.sub(r"_\w+", "", mistaken)
    assert fault in faults(start, *others, mistaken, has_stray_writers=has_strays)
    assert not faults(start, *others, correct, has_stray_writers=has_strays)


@pytest.mark.parametrize("other", ["force A", "restore A", "switchover A"])
def test_a_restore_beside_another_command_keeps_the_promises(other: str) -> None:
    assert not faults("empty", "restore A", other)


@pytest.mark.parametrize("start", ["empty", "standby", "read-only standby", "promoted"])
def test_no_two_commands_erase_a_stray_write(start: str) -> None:
    commands = ("mirror A", "read_only_mirror A", "promote B", "switchover A")
    for names in combinations_with_replacement(commands, 2):
        assert not faults(start, *names, has_stray_writers=True), names


@pytest.mark.parametrize("other", ["mirror A", "read_only_mirror A"])
def test_a_failback_erases_only_what_it_was_told_to_overwrite(other: str) -> None:
    assert not faults("promoted", "failback B", other, has_stray_writers=True)


@pytest.mark.parametrize("start", ["empty", "standby", "switched", "full"])
def test_any_two_commands_keep_the_promises(start: str) -> None:
    for names in combinations_with_replacement(COMMANDS, 2):
        assert not faults(start, *names), names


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
    assert not faults(start, *names)
