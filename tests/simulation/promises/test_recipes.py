"""The timed jobs and the large values of examples/recipes/README.md keep their promises."""

import asyncio
import re
from contextlib import suppress
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvstore.generated.kvstore.v1 import kv_pb2
from tests.simulation.stage import a_stage

RECIPES = (Path(__file__).parents[3] / "examples/recipes/README.md").read_text()
TIMERS = re.search(r"## Jobs that run.*?```python\n(.*?)\nran: ", RECIPES, re.DOTALL)[1]
LARGE = re.search(r"## Values above.*?```python\n(.*?)\nawait put_large", RECIPES, re.DOTALL)[1]
UPLOAD_S, TTL_S = 4, 8


@pytest.fixture
def stage():
    with a_stage() as stage:
        yield stage


def now_s(stage):
    return stage.cluster.kernel.now_ns / 1e9


def with_recipe(stage, recipe):
    """Returns a new program, and the recipe's functions for it."""
    program = stage.program()
    names = {"kv": program.kv}
    exec(recipe, names)
    names.update(time=SimpleNamespace(time=lambda: now_s(stage)))
    names.update(RETRY_S=3, PART_BYTES=4, UPLOAD_S=UPLOAD_S)
    return program, SimpleNamespace(**names)


def cut_off(program):
    program.holds = lambda _node, _request: True


def start_worker(stage, ran, *, dies=False):
    program, recipe = with_recipe(stage, TIMERS)

    async def handle(job):
        ran.append((job, now_s(stage)))
        if dies:
            cut_off(program)
            await asyncio.Event().wait()

    program.task = program.start(recipe.run_jobs(handle))
    return program


def test_each_job_runs_once_and_on_time_even_if_it_is_added_before_another(stage):
    ran, (client, recipe) = [], with_recipe(stage, TIMERS)
    workers = [start_worker(stage, ran) for _ in range(3)]
    due = {b"%d" % n: now_s(stage) + left for n, left in enumerate([12, 3, 3, 3, 2, 4])}
    for job, unix_s in due.items():
        client.run(recipe.schedule(unix_s, job))
        stage.wait(0.2)
    stage.wait(4)

    def calls():
        return sum(isinstance(each, kv_pb2.BatchRequest) for w in workers for _, each in w.sent)

    before = calls()
    stage.wait(5)
    assert calls() == before > 0  # nobody polls
    stage.wait(3)
    assert sorted(job for job, _ in ran) == sorted(due)
    assert all(0 <= at_s - due[job] < 0.5 for job, at_s in ran)
    assert client.run(client.kv.count()) == 0


def test_the_job_of_a_dead_worker_runs_again(stage):
    ran, (client, recipe) = [], with_recipe(stage, TIMERS)
    client.run(recipe.schedule(now_s(stage), b"job"))
    start_worker(stage, ran, dies=True)
    stage.until(lambda: ran)
    start_worker(stage, ran)
    stage.wait(8)
    (_, first_s), (_, second_s) = ran
    assert 2.5 < second_s - first_s < 3.5
    assert client.run(client.kv.count()) == 0


def test_a_reader_beside_two_writers_sees_whole_values_and_no_part_stays(stage):
    reader, reading = with_recipe(stage, LARGE)
    reader.run(reading.put_large("v", b"0" * 20, 60))

    async def write(recipe, letters):
        for letter in letters:
            await recipe.put_large("v", bytes([letter]) * 20, 60)

    writers = [with_recipe(stage, LARGE) for _ in range(2)]
    tasks = [
        p.start(write(r, each)) for (p, r), each in zip(writers, (b"abcd", b"ABCD"), strict=True)
    ]
    seen = set()
    while not all(each.done() for each in tasks):
        seen.add(reader.run(reading.get_large("v")))
    assert [each.result() for each in tasks] == [None, None]
    assert len(seen) > 2
    assert all(each == each[:1] * 20 for each in seen)
    assert reader.run(reader.kv.count()) == 1 + 5


def test_a_reader_whose_version_is_replaced_gets_the_new_one(stage):
    (reader, reading), (writer, writing) = (with_recipe(stage, LARGE) for _ in range(2))
    writer.run(writing.put_large("v", b"old" * 4, 60))
    task = reader.start_until(reading.get_large("v"), lambda _, sent: "large-part" in str(sent))
    writer.run(writing.put_large("v", b"new" * 5, 60))
    reader.release()
    assert stage.result(task) == b"new" * 5


def test_a_writer_that_dies_at_any_call_leaves_a_whole_value_and_in_the_end_nothing(stage):
    reader, reading = with_recipe(stage, LARGE)
    seen = set()
    for calls in count(1):
        name, (writer, writing) = str(calls), with_recipe(stage, LARGE)
        writer.run(writing.put_large(name, b"old" * 2, TTL_S))
        limit = len(writer.sent) + calls
        writer.holds = lambda _node, _request, sent=writer.sent, limit=limit: len(sent) >= limit

        async def replace(recipe=writing, name=name):
            with suppress(Exception):
                await recipe.put_large(name, b"new" * 2, TTL_S)

        task = writer.start(replace())
        stage.until(lambda task=task, writer=writer: task.done() or writer.held)
        if task.done():
            break
        seen.add(reader.run(reading.get_large(name)))
    assert seen == {b"old" * 2, b"new" * 2}
    stage.wait(TTL_S + UPLOAD_S + 1)
    assert reader.run(reader.kv.count()) == 0


def test_a_writer_that_is_too_slow_keeps_the_old_value(stage):
    writer, recipe = with_recipe(stage, LARGE)
    writer.run(recipe.put_large("v", b"old", 60))
    task = writer.start_until(
        recipe.put_large("v", b"new", 60), lambda _, s: "large-part" in str(s)
    )
    stage.wait(UPLOAD_S + 0.3)
    writer.release()
    with pytest.raises(TimeoutError, match="would expire"):
        stage.result(task)
    assert writer.run(recipe.get_large("v")) == b"old"
