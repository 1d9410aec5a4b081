"""The same log gives the same map, users and keys on every Python, whatever its Unicode tables."""

import ast
import sys
from hashlib import sha256
from pathlib import Path

import pytest

from kvstore.cluster.ids import NodeId, PartitionId, ReplicaId
from kvstore.cluster.partition.map import ClusterMap, ClusterSettings, NodeInfo, PartitionInfo
from kvstore.cluster.partition.meta import AddNode, DescribeNode, Effect, RecordAddresses, apply
from kvstore.cluster.partition.printable import is_printable

ROOT = Path(__file__).parents[3]
ONE = ReplicaId(1)
BEFORE = ClusterMap(
    cluster_id="c",
    epoch=1,
    level=9,
    settings=ClusterSettings(1, 1, 4096, 1 << 20),
    nodes=(NodeInfo(ONE, NodeId("n1"), "a:1"),),
    partitions=(PartitionInfo(PartitionId(0), (ONE,)),),
)
APPLYING = ("cluster", "kvstore/server/storage/apply", "kvstore/server/storage/state")
DECODING = (
    "kvstore/codec/meta.py",
    "kvstore/codec/read_only.py",
    "kvstore/security/access.py",
    "kvstore/security/access_format.py",
)
ASKS_UNICODE = {
    *("lower", "upper", "casefold", "title", "capitalize", "swapcase", "strip", "splitlines"),
    *(name for name in dir(str) if name.startswith("is") and name != "isascii"),
}
HARMLESS = {
    "printable.py: text.isprintable()",  # of ASCII
    "staged_table.py: keyspace.name.lower()",  # for a message
    "access.py: text.strip()",  # of what a user has typed
    "access.py: text.strip().lower()",
}


def test_characters_are_as_printable_as_on_python_3_14():
    points = (*range(0x34000), *range(0x34000, sys.maxunicode, 16))  # the rest is almost empty
    flags = bytes([is_printable(f"é{chr(each)}") for each in points])
    assert sha256(flags).hexdigest().startswith("9fff87c0377511e3")  # of `isprintable` there


@pytest.mark.parametrize(
    ("character", "effect"),
    [
        ("ü", Effect.CHANGED),
        ("\U0001fae9", Effect.CHANGED),  # of Unicode 16
        ("\U0001faea", Effect.REFUSED),  # of Unicode 17
        ("\N{NO-BREAK SPACE}", Effect.REFUSED),
        ("\n", Effect.REFUSED),
    ],
)
def test_a_command_with_a_name_has_the_effect_that_it_had_in_0_16_0(character, effect):
    name = f"a{character}"
    commands = (
        DescribeNode(ONE, name, 1),
        RecordAddresses({ONE: f"{name}:1"}),
        AddNode(node_id=NodeId(name), address="b:1", incarnation=7, zone="", weight=1),
    )
    assert [apply(BEFORE, each).effect for each in commands] == [effect] * 3


def test_the_code_that_applies_entries_asks_no_table_of_unicode():
    files = [each for folder in APPLYING for each in (ROOT / folder).rglob("*.py")]
    found = set()
    for file in (*files, *map(ROOT.joinpath, DECODING)):
        source = file.read_text()
        words = ("unicodedata", "IGNORECASE", r"\w", r"\d", r"\s", r"\b")
        found.update(f"{file.name}: {word}" for word in words if word in source)
        if any(f".{name}()" in source for name in ASKS_UNICODE):
            found.update(
                f"{file.name}: {ast.unparse(node)}"
                for node in ast.walk(ast.parse(source))
                if isinstance(node, ast.Call)
                and not node.args
                and getattr(node.func, "attr", "") in ASKS_UNICODE
            )
    assert found == HARMLESS
