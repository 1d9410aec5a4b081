"""A write that comes between a repair's read and its own write always stays."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from typing import Any

import pytest

from kvstore import AsyncClient
from kvstore.datatools.archive.repair.collections import Collections
from kvstore.datatools.archive.repair.keys import Repair
from kvstore.redis.tree.layout import PAGES, REGISTRY
from tests.datatools.repair.conftest import ALL, Scene, create

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

Intrude = Callable[[type, str, Callable[..., object]], None]


@pytest.fixture
def before_first(monkeypatch: pytest.MonkeyPatch) -> Intrude:
    """Runs `write` in a thread before a method is first called for each key, or first at all."""

    def intrude(owner: type, name: str, write: Callable[..., object]) -> None:
        method, seen = getattr(owner, name), set()
        takes_key = bool(inspect.signature(write).parameters)

        async def after_the_write(self: object, *arguments: Any, **options: Any) -> object:
            subject = arguments[:1] if takes_key else ()
            if subject not in seen:
                seen.add(subject)
                await asyncio.to_thread(write, *subject)
            return await method(self, *arguments, **options)

        monkeypatch.setattr(owner, name, after_the_write)

    return intrude


def test_keys_that_are_written_after_the_plan_or_just_before_the_repairs_write_stay(
    scene: Scene, before_first: Intrude
) -> None:
    def write_after_the_plan() -> None:
        scene.kv.put_many({f"early/{name}": "theirs" for name in (*updated, *deleted, *added)})
        scene.kv.delete_many(("early/updated, then deleted", "early/added, then deleted"))

    def write_just_before(key: bytes) -> None:
        if key.startswith(b"late/"):  # writing an early key again would hide a write of the repair
            scene.kv.put_many({key: "theirs"})

    def keys(*names: str) -> list[str]:
        return [f"{when}/{name}" for when in ("early", "late") for name in names]

    updated, deleted = ("updated", "updated, then deleted"), ("deleted",)
    added = ("added", "added, then deleted")
    scene.kv.put_many(dict.fromkeys(keys(*updated, *deleted), "old"))
    with scene.rolled_back():
        scene.kv.put_many(dict.fromkeys(keys(*updated, *added), "lost"))
        scene.kv.delete_many(keys(*deleted))
        scene.run("backup", "file.backup")
    scene.recover()
    before_first(Repair, "run", write_after_the_plan)
    before_first(AsyncClient, "put", write_just_before)
    before_first(AsyncClient, "delete", write_just_before)

    said = scene.repair("file.backup", ALL, "--reapply")

    staying = {*keys(*updated, *deleted, *added)}
    staying -= {"early/updated, then deleted", "early/added, then deleted"}
    assert dict(scene.kv.scan()) == {key.encode(): b"theirs" for key in staying}
    assert "restored 0 missing records" in said
    assert "overwrote 0 and deleted 0, as in the backup" in said
    assert said.endswith("; 10 possible conflicts\n")


def test_a_root_that_is_written_while_the_pages_are_copied_stays(
    scene: Scene, before_first: Intrude
) -> None:
    scene.redis(create("updated"))
    with scene.rolled_back():
        scene.redis("HSET updated f000 lost", create("added"))
        scene.run("backup", "file.backup")
    scene.recover()
    before_first(AsyncClient, "run", lambda: scene.kv.put_many({"redis/0/added": "theirs"}))
    replace = Collections._with_unused_id

    async def write_and_go_on(self: Collections, tree: Any) -> object:
        if b"updated" in tree.id:
            await asyncio.to_thread(scene.kv.put_many, {"redis/0/updated": "theirs"})
        return await replace(self, tree)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Collections, "_with_unused_id", write_and_go_on)
        said = scene.repair("file.backup", ALL, "--reapply")
    assert "restored 0 missing records" in said
    assert "overwrote 0" in said
    assert scene.redis("GET added", "GET updated") == [b"theirs", b"theirs"]
    assert not scene.pages(), "the sweeper cannot find the copied pages"


@pytest.fixture
def without_pages(scene: Scene) -> Scene:
    """The hash `h` has lost all its pages and its registry entry, which file.backup has."""
    scene.redis(create("h"))
    scene.run("backup", "file.backup")
    scene.kv.delete_many([*scene.pages(), *scene.kv.scan_keys(prefix=b"redis/0/" + REGISTRY)])
    return scene


def test_a_page_that_is_written_just_before_the_repairs_write_stays(
    without_pages: Scene, before_first: Intrude
) -> None:
    scene = without_pages
    scene.kv.put(next(key for key in scene.saved_keys("file.backup") if PAGES in key), "stale")
    before_first(AsyncClient, "put", lambda key: scene.kv.put_many({key: "theirs"}))
    scene.repair("file.backup")
    assert set(scene.kv.get_many(scene.pages()).values()) == {b"theirs"}


def test_a_collection_that_is_replaced_meanwhile_gets_no_page_and_no_registry_entry(
    without_pages: Scene, before_first: Intrude
) -> None:
    scene = without_pages
    before_first(Collections, "complete", lambda: scene.kv.put("redis/0/h", "theirs"))
    assert "restored 0 missing records" in scene.repair("file.backup")
    assert dict(scene.kv.scan()) == {b"redis/0/h": b"theirs"}


@pytest.mark.parametrize("moment", ["diagnose", "survey"])
def test_a_collection_that_is_deleted_while_it_is_examined_is_not_reported(
    scene: Scene, before_first: Intrude, moment: str
) -> None:
    def delete_before_the_repairs_second_look() -> None:
        before_first(Collections, moment, lambda: scene.kv.delete("redis/0/h"))

    scene.run("backup", "file.backup")
    scene.redis(create("h"))
    scene.kv.delete_many(scene.pages())
    scene.recover()
    before_first(Repair, "run", delete_before_the_repairs_second_look)
    assert "could NOT" not in scene.repair("file.backup")


def test_no_root_is_written_if_a_page_that_only_the_cluster_had_goes_meanwhile(
    scene: Scene, before_first: Intrude
) -> None:
    scene.redis(create("h"))
    page = scene.pages()[0]
    data = scene.kv.get(page)
    scene.kv.delete(page)
    scene.run("backup", "file.backup")
    scene.kv.put(page, data)
    scene.kv.delete("redis/0/h")
    before_first(Collections, "put", lambda: scene.kv.delete(page))
    scene.repair("file.backup")
    assert scene.kv.get("redis/0/h") is None


def test_a_collection_that_is_written_before_it_goes_back_to_the_backup_stays(
    scene: Scene, before_first: Intrude
) -> None:
    scene.redis(create("h"))
    scene.run("backup", "file.backup")
    scene.redis("HSET h f000 lost")
    scene.kv.delete_many(scene.pages())
    before_first(Collections, "put", lambda: scene.kv.put("redis/0/h", "theirs"))
    assert "had lost all its pages" not in scene.repair("file.backup")
    assert scene.kv.get("redis/0/h") == b"theirs"


@pytest.mark.parametrize(("owner", "moment"), [(Collections, "_read"), (AsyncClient, "run")])
def test_a_slow_repair_spoils_no_hash_that_another_repair_has_brought_back(
    scene: Scene, before_first: Intrude, monkeypatch: pytest.MonkeyPatch, owner: type, moment: str
) -> None:
    def repair_and_use() -> None:
        scene.kv.put_many(saved)
        scene.redis("HSET h f000 later", "RENAME h moved", "SET h theirs")

    async def choose_and_stall(self: Collections, tree: Any) -> object:
        chosen = await choose(self, tree)
        monkeypatch.setattr(Collections, "_with_unused_id", choose)
        before_first(owner, moment, repair_and_use)
        return chosen

    scene.redis(create("h"))
    scene.run("backup", "file.backup")
    saved, choose = dict(scene.kv.scan()), Collections._with_unused_id
    scene.kv.delete_many(saved)
    monkeypatch.setattr(Collections, "_with_unused_id", choose_and_stall)
    scene.repair("file.backup")
    assert scene.redis("HGET moved f000", "GET h") == [b"later", b"theirs"]
