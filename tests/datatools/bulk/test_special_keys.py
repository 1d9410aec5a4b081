"""A program's key is data, even if it resembles a key of a lock, a mirror or a Redis gateway."""

from hashlib import sha1

import pytest

from kvstore import Record
from kvstore.client.lock_records import OWNER_RANDOM_BYTES, UNNAMED_MARK
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.bulk.special_keys import (
    KeyKind,
    database_of,
    is_gateway_key,
    is_internal,
    kind_in_backup,
    kind_of,
)
from kvstore.gateways.redis.core.buffer import MESSAGE_TTL_S
from kvstore.gateways.redis.core.layout import KeyLayout
from kvstore.gateways.redis.tree import layout

LAYOUT = KeyLayout(b"app/")
MESSAGE, CURSOR = LAYOUT.channel(b"news"), LAYOUT.cursor(3, 17)
SCRIPT = b"app/scripts/" + sha1(b"return 1").hexdigest().encode()


def record(value=b"value", ttl_ms=0):
    return Record(value, 1, 1, 1, ttl_ms)


def part(name):
    return b"app/12/" + name + b"{tag}id"


@pytest.mark.parametrize(
    ("key", "stored", "kind"),
    [
        (b"orders/1", record(), KeyKind.DATA),
        (b"orders/1", record(ttl_ms=1), KeyKind.DATA),
        (b"orders/" + STATE_KEY_SUFFIX, None, KeyKind.MIRROR_STATE),
        (part(layout.PAGES), None, KeyKind.PAGE),
        (part(layout.REGISTRY), None, KeyKind.SWEEPER_STATE),
        (part(layout.GARBAGE), None, KeyKind.SWEEPER_STATE),
        (part(layout.LEASES), None, KeyKind.SWEEPER_STATE),
        (CURSOR, None, KeyKind.CURSOR),
        (CURSOR + b"/more", None, KeyKind.DATA),
        (b"job", record(bytes(OWNER_RANDOM_BYTES) + UNNAMED_MARK, ttl_ms=1), KeyKind.LOCK),
        (MESSAGE, record(ttl_ms=1), KeyKind.MESSAGE),
        (MESSAGE, record(), KeyKind.DATA),
        (MESSAGE, None, KeyKind.DATA),
        (SCRIPT, record(b"return 1"), KeyKind.DATA),
    ],
)
def test_each_key_has_its_kind(key, stored, kind):
    assert kind_of(key, stored) is kind
    assert is_internal(key, None, stored) == (kind is not KeyKind.DATA)


def test_in_a_backup_a_key_that_outlives_any_message_is_data():
    longest_ms = int(1000 * MESSAGE_TTL_S)
    assert kind_in_backup(MESSAGE, record(ttl_ms=longest_ms)) is KeyKind.MESSAGE
    assert kind_in_backup(MESSAGE, record(ttl_ms=longest_ms + 1)) is KeyKind.DATA
    assert kind_in_backup(CURSOR, record(ttl_ms=longest_ms + 1)) is KeyKind.CURSOR


@pytest.mark.parametrize(
    ("key", "stored", "is_gateways"),
    [
        (SCRIPT, record(b"return 1"), True),
        (SCRIPT, None, True),
        (SCRIPT, record(b"a program's value"), False),
        (MESSAGE, record(), True),
        (CURSOR, record(), True),
        (b"app/0/key", record(), False),
        (part(layout.PAGES), record(), False),
    ],
)
def test_a_gateway_that_only_reads_writes_scripts_cursors_and_messages(key, stored, is_gateways):
    assert is_gateway_key(key, stored) == is_gateways


@pytest.mark.parametrize(
    ("key", "database"),
    [
        (b"app/12/list/3/x", b"app/12/"),
        (b"v/1/" + part(layout.PAGES), b"v/1/app/12/"),
        (b"plain", b"plain"),
    ],
)
def test_a_key_names_its_database(key, database):
    assert database_of(key) == database
