"""Where nodes are looked for: a node's own word comes first, and there are several ways."""

from __future__ import annotations

from dataclasses import replace

import pytest

from kvstore.cluster.addresses import AddressBook, address_changes
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.codec.limits import Limits
from kvstore.net.wire.map import map_to_wire
from tests.partition.maps import map_of

ONE, TWO, THREE, FOUR, FIVE = map(ReplicaId, (1, 2, 3, 4, 5))
FIRST = {ONE: "a", TWO: "b", THREE: "c"}
NAMED = {"n1": "a", "n2": "b", "n3": "c"}


def a_map(level: int = 1, next_replica: int = 4, **addresses: str) -> ClusterMap:
    """Three nodes at a, b and c, if not said otherwise."""
    plain = map_of(3)
    nodes = tuple(
        replace(node, address=addresses.get(node.node_id, NAMED[node.node_id]))
        for node in plain.nodes
    )
    return replace(plain, nodes=nodes, level=level, next_replica=ReplicaId(next_replica))


def a_book(cluster_map: ClusterMap | None = None, **named: str) -> AddressBook:
    """That of replica 1."""
    book = AddressBook(ONE, FIRST, NAMED | named)
    if cluster_map is not None:
        book.update_map(cluster_map)
    return book


def test_before_there_is_a_map_the_settings_count() -> None:
    assert a_book().candidates() == {TWO: ("b",), THREE: ("c",)}
    assert a_book().own == "a"


def test_a_node_that_joined_believes_the_others_before_it_has_a_map() -> None:
    """Those that it was told when it joined may have moved since."""
    book = a_book()
    book.record_announced(TWO, "new")
    assert book.candidates() == {TWO: ("new", "b"), THREE: ("c",)}


def test_all_that_is_known_of_a_node_is_tried_in_turn() -> None:
    book = a_book(a_map(), n2="named")
    assert book.candidates()[TWO] == ("b", "named")
    book.record_reported(TWO, "told")
    book.record_announced(TWO, "heard")
    assert book.candidates() == {TWO: ("heard", "told", "b", "named"), THREE: ("c",)}


def test_at_level_0_only_the_map_counts() -> None:
    book = a_book(a_map(level=0), n2="named")
    book.record_announced(TWO, "heard")
    assert book.candidates()[TWO] == ("b",)


def test_a_new_address_in_the_map_is_newer_than_what_was_heard() -> None:
    book = a_book(a_map())
    book.record_announced(TWO, "heard")
    book.update_map(a_map(n3="new"))
    assert book.candidates() == {TWO: ("heard", "b"), THREE: ("new", "c")}
    book.update_map(a_map(n2="newer"))
    assert book.candidates()[TWO] == ("newer", "b", "heard"), "the map of a late node may be older"


def test_one_that_joined_is_known_before_the_map_has_it() -> None:
    book = a_book(a_map())
    book.record_announced(FOUR, "d")
    assert book.candidates() == {TWO: ("b",), THREE: ("c",), FOUR: ("d",)}
    book.record_announced(FIVE, "d")
    assert book.candidates() == {TWO: ("b",), THREE: ("c",), FIVE: ("d",)}, "the last at an address"
    book.update_map(a_map(next_replica=6))
    assert book.candidates() == {TWO: ("b",), THREE: ("c",)}, "it has gone again"


def test_this_node_says_where_it_is_once_it_has_found_out() -> None:
    """Its map may be out of date when it starts, and the others believe what it says."""
    book = a_book(a_map(n1="out of date"))
    assert (book.own, book.announced) == ("out of date", "")
    book.record_announced(ONE, "new")
    book.update_map(a_map(n1="out of date, too"))
    assert (book.own, book.announced) == ("new", "new")


def test_until_addresses_may_change_this_node_says_what_the_map_says() -> None:
    assert a_book().announced == "a"
    assert a_book(a_map(level=0, n1="in the map")).announced == "in the map"


@pytest.mark.parametrize("level", [0, 1])
def test_no_two_nodes_are_at_one_address(level: int) -> None:
    book = a_book(a_map(level))
    assert book.current() == {ONE: "a", TWO: "b", THREE: "c"}
    book.record_announced(ONE, "b")  # n2 was there, and has not said yet where it is now
    assert book.current() == {ONE: "b", TWO: "127.0.0.2:0", THREE: "c"}


def test_nowhere_is_no_address() -> None:
    book = a_book(a_map())
    book.record_reported(TWO, "127.0.0.2:0")
    assert book.candidates()[TWO] == ("b",)


def test_two_that_swap_have_their_new_addresses_as_soon_as_they_are_heard() -> None:
    book = a_book(a_map())
    book.record_announced(TWO, "c")
    assert book.current() == {ONE: "a", TWO: "c", THREE: "127.0.0.3:0"}
    book.record_announced(THREE, "b")
    assert book.current() == {ONE: "a", TWO: "c", THREE: "b"}


@pytest.mark.parametrize("has_map", [False, True])
def test_whoever_was_heard_last_at_an_address_has_it(has_map: bool) -> None:
    """The map may say that of both for a moment."""
    book = a_book(a_map())
    book.record_announced(TWO, "b")
    book.record_announced(THREE, "b")
    if has_map:
        book.update_map(a_map(n3="b"))
    assert book.current() == {ONE: "a", TWO: "127.0.0.2:0", THREE: "b"}


def test_a_map_for_clients_has_no_address_twice() -> None:
    """A node may have joined at the address of one that is gone."""
    message = map_to_wire(a_map(n3="b"), Limits(), {})
    assert [node.address for node in message.nodes] == ["a", "127.0.0.2:0", "b"]


def test_the_map_is_given_what_nodes_say_and_never_one_address_for_two() -> None:
    cluster_map = a_map()
    assert address_changes(cluster_map, {ONE: "a", TWO: "b"}) == {}
    assert address_changes(cluster_map, {TWO: "c", THREE: "b"}) == {TWO: "c", THREE: "b"}
    assert address_changes(cluster_map, {TWO: "c"}) == {TWO: "c", THREE: "127.0.0.3:0"}
    taken = a_map(n2="c", n3="127.0.0.3:0")
    assert address_changes(taken, {TWO: "c"}) == {}
    assert address_changes(taken, {TWO: "c", THREE: "d"}) == {THREE: "d"}


def test_a_node_that_has_found_out_where_it_is_believes_nobody_else_to_be_there() -> None:
    """Two nodes that swap their addresses and swap them back hear of each other's old ones."""
    book = a_book(a_map())
    book.record_announced(ONE, "a")
    book.record_announced(TWO, "a")
    assert book.announced == "a"
    assert book.candidates()[TWO] == ("b",)


def test_nodes_that_came_while_this_one_was_away_are_tried_too() -> None:
    """They may be all that are left."""
    book = a_book(a_map(next_replica=4))
    book.record_reported(FOUR, "new")
    assert book.candidates() == {TWO: ("b",), THREE: ("c",), FOUR: ("new",)}


def test_nodes_that_were_removed_are_not_learnt_from_others_who_are_late() -> None:
    book = a_book(a_map(next_replica=5))
    book.record_reported(FOUR, "gone")
    assert FOUR not in book.candidates()
