"""The benchmark of gigabytes notices a key that is lost, stale or left over."""

from types import SimpleNamespace

import pytest

from benchmarks.large.records import PARTS, Records


@pytest.fixture
def stored():
    return {}


@pytest.fixture
def client(stored):
    return SimpleNamespace(put_many=stored.update, scan=lambda prefix: sorted(stored.items()))


@pytest.fixture
def records(client):
    records = Records(keys=30, value_bytes=16)
    records.write(client, range(30))
    records.check(client, PARTS)
    return records


@pytest.mark.parametrize("number", [0, 17, 29])
def test_a_lost_key_is_found(records, client, stored, number):
    del stored[records.key(number)]
    with pytest.raises(SystemExit):
        records.check(client, PARTS)


def test_a_lost_overwrite_is_found(records, client, stored):
    before = dict(stored)
    records.write(client, [17])
    records.check(client, PARTS)
    stored.update(before)
    with pytest.raises(SystemExit, match="last value of key 17"):
        records.check(client, PARTS)


def test_a_key_that_should_have_been_deleted_is_found(records, client):
    with pytest.raises(SystemExit, match="found b'part1/"):
        records.check(client, 1)
