"""The nodes say who causes the load, and which prefixes are scanned."""

import asyncio

import pytest

from kvstore import Stale
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.methods import Method
from kvstore.security.access import Role

APP = Role("app", (b"",), (b"",))
KEYS = {f"report/{number}": bytes(100) for number in range(300)}


def callers_of(program, **options):
    return {each.program: each for each in program.run(program.kv.callers(**options))}


def test_a_scanner_is_first_among_fifty_quiet_callers_within_ten_seconds(site):
    token = site.add_user(APP)
    writer = site.program(token)
    writer.run(writer.kv.put_many(KEYS))

    async def poll(kv):
        while True:
            await kv.get("report/1")
            await asyncio.sleep(2)

    async def scan(kv):
        while True:
            await kv.count(prefix="report/")
            await asyncio.sleep(0.1)

    for number in range(50):
        quiet = site.program(token, name=f"web {number}")
        quiet.start(poll(quiet.kv))
    site.wait(20)
    culprit = site.program(token, name="reports")
    culprit.start(scan(culprit.kv))
    site.wait(5)
    first, *others = site.operator.run(site.operator.kv.callers(limit=64))
    assert (first.program, first.user) == ("reports", "app")
    assert {each.program for each in others} >= {f"web {number}" for number in range(50)}
    culprit.end_process()
    site.wait(61)
    assert "reports" not in callers_of(site.operator, limit=64)


async def listed(scan):
    return len([each async for each in scan])


async def listed_in_snapshot(kv):
    async with kv.snapshot() as snapshot:
        return await listed(snapshot.scan(prefix="report/"))


SCANS = {
    "merged": lambda kv: listed(kv.scan(prefix="report/")),
    "count": lambda kv: kv.count(prefix="report/"),
    "reverse": lambda kv: listed(kv.scan_keys(prefix="report/", reverse=True)),
    "consistent": lambda kv: listed(kv.scan(prefix="report/", consistent=True)),
    "session": lambda kv: listed(kv.scan(prefix="report/", consistency="session")),
    "stale": lambda kv: listed(kv.scan(prefix="report/", consistency=Stale(10))),
    "snapshot": listed_in_snapshot,
}


def test_each_kind_of_scan_counts_for_its_caller_and_its_prefix(site):
    token = site.add_user(APP)
    writer = site.program(token, name="writer")
    writer.run(writer.kv.put_many(KEYS))
    writer.run(writer.kv.get_many(["report/1", "absent"]))
    site.wait(1)
    for name, scan in SCANS.items():
        program = site.program(token, name=name)
        assert program.run(scan(program.kv)) == len(KEYS)
    found = callers_of(writer)
    assert {name: found[name].scanned_keys for name in SCANS} == dict.fromkeys(SCANS, len(KEYS))
    assert (found["writer"].keys, found["writer"].scanned_keys) == (len(KEYS) + 2, 0)
    assert min(found["writer"].bytes, found["merged"].bytes) > 30_000 > found["count"].bytes
    assert sum(each.share for each in found.values()) == pytest.approx(1)
    (hot,) = writer.run(writer.kv.hot_keys("scans"))
    assert (hot.key, hot.partition, hot.share) == (b"report/", None, pytest.approx(1, abs=0.1))


def test_a_plain_call_counts_once_for_its_caller_and_not_for_the_node_that_forwards_it(site):
    token = site.add_user(APP)
    calls = [
        (pb.PutRequest(key=b"a", value=b"1"), pb.PutResponse),
        (pb.PutRequest(key=b"b", value=b"1"), pb.PutResponse),
        (pb.PutRequest(key=b"c", value=b"1", ttl_ms=10**6), pb.PutResponse),
        (pb.GetRequest(key=b"a"), pb.GetResponse),
        (pb.GetManyRequest(keys=[b"a", b"b"]), pb.GetManyResponse),
        (pb.ScanRequest(), pb.ScanResponse),
        (pb.CountRequest(), pb.CountResponse),
    ]
    for request, response in calls:
        site.stranger.run(site.call("n1", token, Method(type(request), response), request, 5))
    (caller,) = site.operator.run(site.operator.kv.callers())
    assert caller.user == "app"
    assert (caller.calls, caller.keys, caller.scanned_keys) == (len(calls), 6, 6)


def test_only_an_admin_sees_the_callers_of_other_users(site):
    roles = APP, Role("tenant", (b"t/",)), Role("boss", is_admin=True)
    app, tenant, boss = (site.program(site.add_user(each), name=each.name) for each in roles)
    for each in (app, tenant):
        each.run(each.kv.get("t/key"))
    seen = [{*callers_of(each)} for each in (app, tenant, boss)]
    assert seen == [{"app"}, {"tenant"}, {"app", "tenant"}]
    assert callers_of(tenant)["tenant"].share == callers_of(boss)["tenant"].share < 0.6
