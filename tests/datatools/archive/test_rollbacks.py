"""A continuous backup notices each rollback, and a restore does not choose between its sides."""

from bisect import bisect_right
from itertools import count
from random import Random

import pytest

from kvstore.backup.increment_file import IncrementWriter
from kvstore.client.admin.access import UserManager
from kvstore.datatools.archive.names import USERS_INDEX
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.datatools.archive.timeline import Timeline
from tests.datatools.archive.conftest import increments_in, state_at
from tests.datatools.archive.simulated import World, simulated_world


class Story:
    """Random writes and disasters. Remembers each state of the cluster, and from when to when the
    cluster may have had it."""

    def __init__(self, world: World, random: Random) -> None:
        self.world, self.random, self.numbers = world, random, count()
        self.interval_s = random.choice([1, 1, 8])
        self.states = [{}]
        self.earliest_ms, self.latest_ms = [0], [0]
        """The span of time in which each state has begun."""
        self.lost: list[dict] = []
        """The states that the backup had stored, and that a rollback has then taken away."""

    def change(self, work) -> None:
        self.earliest_ms.append(self.world.now_ms())
        work()
        self.states.append(self.world.contents())
        self.latest_ms.append(self.world.now_ms())

    def write(self, writes: int, deletes: float = 0.3) -> None:
        for _ in range(writes):
            keys, value = sorted(self.states[-1]), str(next(self.numbers))
            if keys and self.random.random() < deletes:
                key = self.random.choice(keys)
                self.change(lambda: self.world.call(lambda kv: kv.delete(key)))  # noqa: B023
            else:
                self.change(lambda: self.world.call(lambda kv: kv.put(f"key/{value}", value)))  # noqa: B023

    def stop_backup(self) -> None:
        self.world.stop_backup(kill=self.random.random() < 0.5)

    def restart_backup(self) -> None:
        self.stop_backup()
        self.write(self.random.randint(0, 2))
        self.world.start_backup(self.interval_s)

    def restart_nodes(self) -> None:
        self.world.roll_back(self.world.copy_volumes())
        self.world.sites.wait(3)

    def recover(self) -> None:
        self.change(self.world.recover)

    def roll_back(self) -> None:
        """Lost deletes leave no witness, and new writes reuse their revisions."""
        world, random = self.world, self.random
        world.await_backup()
        volumes, before = world.copy_volumes(), self.states[-1]
        self.write(writes := random.randint(1, 3), deletes=random.choice([0.3, 1, 1]))
        if random.random() < 0.6:
            world.await_backup()
            self.lost += [self.states[-1]] * (self.states[-1] != before)
        else:
            world.sites.wait(0.3)
        if (fate := random.choice(["runs", "is cut off", "is down", "is down"])) == "is down":
            self.stop_backup()
        elif fate == "is cut off":
            world.backup.loop.pause()
        self.change(lambda: (world.roll_back(volumes), world.sites.wait(3)))
        self.write(random.choice([0, writes, writes, writes + 3]), deletes=0)
        if random.random() < 0.25:
            self.recover()
        if fate == "is down":
            world.start_backup(self.interval_s)
        elif fate == "is cut off":
            world.backup.loop.resume()

    def states_between(self, start_ms: int, end_ms: int) -> list[dict]:
        first = bisect_right(self.latest_ms, start_ms) - 1
        return self.states[first : bisect_right(self.earliest_ms, end_ms)]


@pytest.mark.parametrize("seed", range(40))
def test_every_state_that_a_restore_offers_has_existed(command, monkeypatch, tmp_path, seed):
    random, scratch = Random(seed), tmp_path / "state"
    nodes, partitions = 3 if seed % 5 == 4 else 1, random.choice([1, 1, 2])
    with simulated_world(
        command, monkeypatch, tmp_path, seed, nodes, partitions=partitions
    ) as world:
        story = Story(world, random)
        story.write(8, deletes=0)
        world.start_backup(story.interval_s)
        others = story.restart_backup, story.restart_nodes, story.recover
        for step in (story.roll_back, random.choice(others)) * 2:
            world.await_backup()
            story.write(random.randint(0, 2))
            step()
        world.await_backup()
        world.stop_backup()

        marks = [each.time_ms for each in Timeline(DirectoryStore(world.archive)).increments()]
        for period in world.periods():
            times = [at for at in marks if period.start_ms <= at < period.end_ms]
            for at_ms in (*times, period.end_ms):
                offered = state_at(world.archive, at_ms, scratch)
                assert offered in story.states_between(at_ms - 100, at_ms)
        assert state_at(world.archive, None, scratch) == story.states[-1]

        if story.lost:
            refused = world.run("restore", world.archive, "--replace", "--all", "--yes")
            assert (refused.code, world.contents()) == (2, story.states[-1])
            offered = []
            for number in range(refused.err.count(": kvstore restore")):
                assert world.run_suggested(refused.err, number).code == 0
                offered.append(world.contents())
            assert all(state in offered for state in story.lost)
            assert offered[-1] == story.states[-1]


@pytest.fixture
def world(command, monkeypatch, tmp_path):
    with simulated_world(command, monkeypatch, tmp_path, partitions=1, history_s=20) as world:
        world.call(lambda kv: kv.put_many({"job": "waiting", "other": "1"}))
        world.start_backup()
        world.await_backup()
        yield world


BEFORE_LOSS = {b"other": b"1"}
AFTER_LOSS = {b"job": b"waiting", b"other": b"1", b"order": b"paid"}


def lose_a_delete(world: World) -> None:
    """Stops the backup, and rolls the cluster back. A put reuses the revision of the delete."""
    volumes = world.copy_volumes()
    world.call(lambda kv: kv.delete("job"))
    world.await_backup()
    world.stop_backup()
    world.roll_back(volumes)
    world.sites.wait(3)
    world.call(lambda kv: kv.put("order", "paid"))


def back_up_again(world: World) -> None:
    world.start_backup()
    world.await_backup()
    world.stop_backup()


def outlast_the_history(world: World) -> None:
    for _ in range(8):
        world.call(lambda kv: kv.put("order", "paid"))
        world.sites.wait(10)


def damage_the_newest_increment(world: World) -> None:
    increments_in(world.archive)[-1].write_bytes(b"")


@pytest.mark.parametrize(
    "fault",
    [outlast_the_history, lambda world: (world.archive / "head.json").unlink()],
    ids=["the history is gone", "the head is gone"],
)
def test_a_second_fault_does_not_hide_a_rollback(world, fault):
    lose_a_delete(world)
    fault(world)
    back_up_again(world)
    refused = world.run("restore", world.archive, "--replace", "--yes")
    assert (refused.code, "the cluster was rolled back" in refused.err) == (2, True)
    assert (world.run_suggested(refused.err).code, world.contents()) == (0, BEFORE_LOSS)


@pytest.mark.parametrize("fault", ["a damaged increment", "a clock that is set back"])
def test_a_second_fault_does_not_hide_a_recovery(world, fault):
    lose_a_delete(world)
    world.recover()
    if fault == "a damaged increment":
        damage_the_newest_increment(world)
    else:
        world.sites.kv.wall_offset_ms = -3_600_000
    world.start_backup()
    world.sites.wait(5)
    refused = world.run("restore", world.archive, "--replace", "--yes")
    assert (refused.code, "the cluster was recovered" in refused.err) == (2, True)


def test_the_missing_start_of_a_chain_may_have_been_a_loss(world):
    lose_a_delete(world)
    back_up_again(world)
    next(world.archive.glob("increments/*/*-rollback-*")).unlink()
    refused = world.run("restore", world.archive, "--replace", "--yes")
    assert refused.code == 2
    assert (world.run_suggested(refused.err).code, world.contents()) == (0, BEFORE_LOSS)


def test_a_state_before_a_missing_file_is_not_offered_as_the_last_one_before_the_loss(world):
    lose_a_delete(world)
    last = max(world.archive.glob("increments/*/*.increment"))
    back_up_again(world)
    last.unlink()
    refused = world.run("restore", world.archive, "--replace", "--yes")
    assert "before the cluster was rolled back may be lost, because" in refused.err
    assert "for the last state that can be restored before that: kvstore restore" in refused.err


def test_a_rollback_that_many_restarts_have_hidden_gives_no_state_that_never_existed(world):
    lose_a_delete(world)
    for number in range(9):
        world.roll_back(world.copy_volumes())
        world.sites.wait(3)
        world.call(lambda kv, name=f"user{number}": UserManager(kv).add(name))
    back_up_again(world)
    assert world.run("restore", world.archive, "--endpoints", "b").code == 0
    assert world.contents("b") == world.contents()


def test_an_empty_cluster_gets_the_newest_state_and_the_command_for_the_one_before(world):
    lose_a_delete(world)
    back_up_again(world)
    restored = world.run("restore", world.archive, "--verify", "--endpoints", "b")
    assert (restored.code, world.contents("b")) == (0, AFTER_LOSS)
    assert world.run("restore", world.archive, "--users-only", "--endpoints", "b").code == 0
    world.call(lambda kv: kv.delete_range(start=""), "b")
    assert (world.run_suggested(restored.err).code, world.contents("b")) == (0, BEFORE_LOSS)


@pytest.mark.parametrize("selection", [["--prefix", "j"], ["--partitions", "0"]], ids=" ".join)
def test_the_command_for_the_state_before_a_loss_keeps_the_selection(world, selection):
    lose_a_delete(world)
    back_up_again(world)
    refused = world.run("restore", world.archive, "--replace", "--yes", *selection)
    assert (refused.code, refused.err.count(" ".join(selection))) == (2, 2)
    assert world.run_suggested(refused.err).code == 0
    assert world.contents() == BEFORE_LOSS | ({b"order": b"paid"} if "j" in selection else {})


def test_restarts_and_other_gaps_are_no_loss(world):
    world.stop_backup(kill=True)
    world.roll_back(world.copy_volumes())
    back_up_again(world)
    assert len(list(world.archive.glob("bases/*"))) == 1
    outlast_the_history(world)
    back_up_again(world)
    assert len(list(world.archive.glob("bases/*"))) == 2
    assert world.run("restore", world.archive, "--replace", "--yes").code == 0


def test_a_rollback_of_writes_that_only_the_watch_has_seen_hides_no_later_write(world):
    world.stop_backup()
    world.start_backup(interval_s=20)
    world.sites.wait(1)
    volumes = world.copy_volumes()
    world.call(lambda kv: kv.delete("job"))
    world.sites.wait(1)
    world.backup.loop.pause()
    world.roll_back(volumes)
    world.sites.wait(3)
    world.call(lambda kv: kv.put("order", "paid"))
    world.backup.loop.resume()
    world.await_backup()
    assert state_at(world.archive, None, world.folder / "state") == AFTER_LOSS


def test_a_backup_of_release_0_16_continues_and_then_notices_a_rollback(world, monkeypatch):
    finish = IncrementWriter.finish
    with monkeypatch.context() as patch:
        patch.setattr(IncrementWriter, "finish", lambda self, listed, _marks: finish(self, listed))
        world.call(lambda kv: kv.put("other", "1"))
        world.await_backup()
        world.stop_backup()
    (world.archive / USERS_INDEX).unlink()
    assert world.run("restore", world.archive, "--check").code == 0
    world.start_backup()
    world.await_backup()
    lose_a_delete(world)
    assert len(list(world.archive.glob("bases/*"))) == 1
    back_up_again(world)
    assert state_at(world.archive, None, world.folder / "state") == AFTER_LOSS
    min(world.archive.glob("users/*")).unlink()
    assert world.run("restore", world.archive, "--check").code == 1


def test_a_loss_is_forgotten_with_the_states_before_it(world):
    lose_a_delete(world)
    world.start_backup(keep_s=4)
    for number in range(30):
        world.call(lambda kv: kv.put("order", str(number)))  # noqa: B023
        world.sites.wait(1)
    assert world.run("restore", world.archive, "--replace", "--yes").code == 0
