"""Users and roles as bytes: in the meta group's state, and in its log."""

import json
from typing import Any

import pytest

from kvstore.codec.byteslist import CodecError
from kvstore.security.access import Access, AccessChange, Role, TokenHash, User
from kvstore.security.access_format import (
    decode_access,
    decode_access_change,
    encode_access,
    encode_access_change,
    is_access_change,
)

TOKEN = TokenHash("0123456789abcdef", bytes(range(32)))
ROLE = Role("app", read=(b"app/", b"\xff"), write=(b"",), is_admin=True)
ALICE = User("alice", ("app",), (TOKEN,))
ACCESS = Access(3, [ROLE], [User("bob"), ALICE])
ACCESS_BYTES = (
    b'{"epoch":3,"format":1,'
    b'"roles":[{"is_admin":true,"name":"app","read":["app/","\\u00ff"],"write":[""]}],'
    b'"users":[{"name":"alice","roles":["app"],"tokens":[{"hash":"'
    + bytes(range(32)).hex().encode()
    + b'","id":"0123456789abcdef"}]},{"name":"bob","roles":[],"tokens":[]}]}'
)
CHANGE = AccessChange(3, {"app": ROLE, "old": None}, {"alice": ALICE, "bob": None})


def test_users_and_roles_have_one_encoding() -> None:
    assert encode_access(ACCESS) == ACCESS_BYTES
    assert decode_access(ACCESS_BYTES) == ACCESS


def test_an_access_change_round_trips() -> None:
    data = encode_access_change(CHANGE)
    assert is_access_change(data)
    assert decode_access_change(data) == CHANGE


def test_other_meta_commands_are_not_access_changes() -> None:
    assert not is_access_change(b'{"addresses":[],"format":1,"kind":"record_addresses"}')
    assert not is_access_change(b"")


@pytest.mark.parametrize(
    ("path", "value", "problem"),
    [
        (("format",), 2, r"access\.format 2 is not known here; 1 is"),
        (("more",), 1, r"access\.more is not known here"),
        (("roles", 0, "read"), [1], r"access\.roles\[0\]\.read\[0\] must be text, not int"),
        (
            ("roles", 0, "read"),
            ["€"],
            r"access\.roles\[0\]\.read has a character that is not a byte",
        ),
        (("roles", 0, "name"), "a b", r"access\.roles\[0\]: role is 'a b'"),
        (("users", 0, "name"), "", r"access\.users\[0\]: user is ''"),
        (("users", 0, "tokens", 0, "hash"), "00", r"tokens\[0\]\.hash must be 32 bytes"),
        (("users", 0, "tokens", 0, "hash"), "xx", r"tokens\[0\]\.hash must be 32 bytes"),
    ],
)
def test_a_malformed_field_is_refused_by_name(
    path: tuple[Any, ...], value: object, problem: str
) -> None:
    fields = json.loads(ACCESS_BYTES)
    place = fields
    for step in path[:-1]:
        place = place[step]
    place[path[-1]] = value
    with pytest.raises(CodecError, match=problem):
        decode_access(json.dumps(fields).encode())
