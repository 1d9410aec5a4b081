"""A repair leaves each large Redis collection whole, or names it."""

from __future__ import annotations

import re

import pytest

from kvstore.redis.tree.layout import PAGES, RESERVED
from tests.datatools.repair.conftest import ALL, FIELDS, OLD_FIELD, Scene, create, printed_command

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


def changed_fields(scene: Scene, name: str) -> dict[bytes, bytes]:
    """Reads a whole hash, after a sweep."""
    (reply,) = scene.redis(f"HGETALL {name}")
    assert len(reply) == 2 * FIELDS
    return {k: v for k, v in zip(reply[::2], reply[1::2], strict=True) if v != OLD_FIELD}


def partition_of(scene: Scene, name: str) -> int:
    return scene.kv.locate(f"redis/0/{name}").partition


def lose_partition_of(scene: Scene, name: str) -> str:
    partition = partition_of(scene, name)
    keys = [key for key in scene.kv.scan_keys() if scene.kv.locate(key).partition == partition]
    scene.kv.delete_many(keys)
    scene.recover()
    return str(partition)


def test_a_standby_replaces_a_hash_whole_unless_it_was_written_since(scene: Scene) -> None:
    scene.redis(*map(create, ("written", "idle", "deleted")))
    with scene.kept_only_by_standby():
        scene.redis("HSET written f000 lost", "HSET idle f000 lost", "DEL deleted", create("new"))
    scene.redis("HSET written f199 later")
    said = scene.repair("standby.backup")
    assert "restored 1 missing" in said
    assert "overwrote 1 and deleted 1" in said
    assert "overwrote 0 and deleted 0" in scene.repair("standby.backup")
    assert changed_fields(scene, "written") == {b"f199": b"later"}
    assert changed_fields(scene, "idle") == {b"f000": b"lost"}
    assert changed_fields(scene, "new") == {}
    assert scene.redis("EXISTS deleted") == [0]

    scene.run("import", re.search(r"\S+\.jsonl", said)[0])
    assert changed_fields(scene, "idle") == changed_fields(scene, "deleted") == {}
    scene.redis("FLUSHDB")
    scene.redis("PING")
    assert not list(scene.kv.scan_keys(prefix=b"redis/0/" + RESERVED)), "pages have leaked"


@pytest.mark.parametrize("lost", ["root", "pages"])
@pytest.mark.parametrize("renamed", ["before the backup", "after the backup"])
def test_a_renamed_hash_is_whole_again_whichever_part_was_lost(
    scene: Scene, lost: str, renamed: str
) -> None:
    new = scene.name_in_other_partition("old")
    scene.redis(create("old"))
    scene.run("backup", "after.backup")
    scene.redis(f"RENAME old {new}")
    scene.run("backup", "before.backup")
    partition = lose_partition_of(scene, new if lost == "root" else "old")
    scene.repair(f"{renamed.split(maxsplit=1)[0]}.backup", partition)
    if (lost, renamed) == ("root", "after the backup"):  # the backup has nothing of that partition
        assert scene.redis(f"EXISTS old {new}") == [0]
        return
    if renamed == "after the backup":  # the old name comes back, and must share no page
        scene.redis("HSET old f000 other")
        assert changed_fields(scene, "old") == {b"f000": b"other"}
    assert changed_fields(scene, new) == {}


def test_a_hash_that_lost_all_its_newer_pages_goes_back_to_the_backup(scene: Scene) -> None:
    new = scene.name_in_other_partition("old")
    scene.redis(create("old"), f"RENAME old {new}")
    scene.run("backup", "file.backup")
    scene.redis(f"HSET {new} f000 lost")
    said = scene.repair("file.backup", lose_partition_of(scene, "old"))
    assert f"redis/0/{new} had lost all its pages" in said
    assert changed_fields(scene, new) == {}


def test_lost_writes_of_hashes_are_reapplied_after_their_keys_were_added(scene: Scene) -> None:
    scene.redis(*map(create, ("old", "edited", "limited", "torn")))
    with scene.rolled_back():
        scene.redis("RENAME old new", "HSET edited f000 lost", "EXPIRE limited 1000")
        scene.redis(
            "RENAME torn moved", "HSET moved f000 lost", create("brief"), "EXPIRE brief 900"
        )
        scene.run("backup", "file.backup")
    scene.kv.delete_many(key for key in scene.pages() if b"torn" in key)
    scene.recover()
    added = scene.command("restore", "file.backup", "--missing-in", ALL)
    assert added.code == 1
    assert "redis/0/torn has lost pages, and a later write" in added.err
    scene.run(*printed_command(added.err))
    assert scene.redis("EXISTS old torn") == [0]
    assert changed_fields(scene, "new") == changed_fields(scene, "limited") == {}
    assert changed_fields(scene, "edited") == changed_fields(scene, "moved") == {b"f000": b"lost"}
    assert all(0 < each <= 1000 for each in scene.redis("TTL limited", "TTL brief"))


@pytest.mark.parametrize("new", ["a", "z"])
def test_reapplying_half_of_a_rename_leaves_the_pages_to_the_half_that_has_survived(
    scene: Scene, new: str
) -> None:
    new = scene.name_in_other_partition("m", start=new)
    scene.redis(create("m"))
    with scene.rolled_back():
        scene.redis(f"RENAME m {new}")
        root = scene.kv.get(f"redis/0/{new}")
        scene.run("backup", "file.backup")
    scene.kv.put(f"redis/0/{new}", root)  # only the partition of the old name is behind
    scene.recover()
    scene.repair("file.backup", str(partition_of(scene, "m")), "--reapply")
    assert scene.redis("EXISTS m") == [0]
    assert changed_fields(scene, new) == {}


def test_an_outdated_hash_without_pages_is_replaced_only_if_its_partition_is_named(
    scene: Scene,
) -> None:
    scene.redis(create("h"))
    with scene.rolled_back():
        scene.redis("HSET h f000 lost")
        scene.run("backup", "file.backup")
    scene.kv.delete_many(scene.pages())
    scene.recover()
    scene.repair("file.backup", str((partition_of(scene, "h") + 1) % 4))
    assert not scene.pages()
    scene.repair("file.backup")
    assert changed_fields(scene, "h") == {b"f000": b"lost"}


def test_a_hash_that_has_some_of_its_newer_pages_does_not_go_back(scene: Scene) -> None:
    scene.redis(create("h"))
    scene.run("backup", "file.backup")
    older = scene.kv.get_many(scene.pages())
    scene.redis("HSET h f000 later")
    newer = scene.kv.get_many(scene.pages())
    scene.kv.delete_many(key for key in newer if newer[key] != older.get(key))
    scene.recover()
    before = dict(scene.kv.scan())
    assert scene.command("restore", "file.backup", "--missing-in", ALL).code == 1
    assert dict(scene.kv.scan()) == before


@pytest.mark.parametrize("saved", ["no collection", "a torn older version", "a namesake"])
def test_a_hash_without_pages_is_named_if_the_backup_has_no_whole_version(
    scene: Scene, saved: str
) -> None:
    if saved != "no collection":
        scene.redis(create("h"))
    if saved == "a torn older version":
        last = scene.pages()[-1]
        data = scene.kv.get(last)
        scene.kv.delete(last)
    scene.run("backup", "file.backup")
    if saved == "a torn older version":
        scene.kv.put(last, data)
        scene.redis("HSET h f000 later")
    else:
        scene.redis("DEL h", create("h"), "HSET h f000 later")
    scene.kv.delete_many(scene.pages())
    scene.recover()
    root = scene.kv.get("redis/0/h")
    finished = scene.command("restore", "file.backup", "--missing-in", ALL)
    assert (finished.code, "redis/0/h has lost pages" in finished.err) == (1, True)
    assert scene.kv.get("redis/0/h") == root


def test_a_collection_with_an_unreadable_root_is_named(scene: Scene) -> None:
    scene.redis(create("h"))
    scene.kv.put("redis/0/h", scene.kv.get("redis/0/h")[:-3])
    scene.run("backup", "file.backup")
    scene.recover()
    finished = scene.command("restore", "file.backup", "--missing-in", ALL)
    assert (finished.code, "redis/0/h has lost pages" in finished.err) == (1, True)


def test_collections_that_cannot_be_whole_are_named_and_left_alone(scene: Scene) -> None:
    def lose_a_page_of(name: str) -> None:
        prefix = b"redis/0/%b{redis/0/%b}" % (PAGES, name.encode())
        scene.kv.delete(next(iter(scene.kv.scan_keys(prefix=prefix))))

    scene.redis(create("torn"))
    lose_a_page_of("torn")
    scene.run("backup", "file.backup")
    scene.redis("DEL torn", create("newer"))
    lose_a_page_of("newer")
    scene.recover()
    before = dict(scene.kv.scan())
    finished = scene.command("restore", "file.backup", "--missing-in", ALL)
    said = finished.err + finished.out.decode()
    assert finished.code == 1
    assert "redis/0/torn was left out" in said
    assert "redis/0/newer has lost pages" in said
    assert "could NOT repair 2 collections" in said
    assert dict(scene.kv.scan()) == before
