"""Drawn functions of `run` that mix calls through the client with calls through `txn`.

A model, which keeps no revisions, says which call must be refused, whether the attempt must
conflict, and what the keys hold afterwards.
"""

from collections import deque
from itertools import product
from random import Random
from types import MappingProxyType

import pytest

from kvstore import AsyncClient, Client, InvalidArgument, Put, Touch
from tests.support.both_clients import blocking, run_program
from tests.support.usage import another_client

KEYS = ("a", "b1", "b2")
RANGES = {"a": ["a"], "b1": ["b1", "b2"], "b2": ["b1", "b2"]}
"""The keys with the same first letter, which a step on a range takes as its prefix."""

CLIENT_READS = ("get", "exists", "get_many", "scan", "begin scan", "finish scan")
CLIENT_WRITES = ("put", "put_many", "transaction", "update", "increment", "delete", "delete_many")
CLIENT_TOUCHES = ("touch", "apply touch")
CLIENT_RANGE_DELETES = ("delete_range", "nested delete_range", "delete by pattern")
TXN_READS = ("txn.get", "txn.scan", "txn.expect")
TXN_REPLACEMENTS = ("txn.put", "txn.delete", "txn.delete_range")
TXN_CHANGES = ("txn.increment", "txn.append", "txn.touch")
KINDS = (
    *(CLIENT_READS, CLIENT_READS, CLIENT_WRITES, CLIENT_TOUCHES, CLIENT_RANGE_DELETES),
    *(TXN_READS, TXN_REPLACEMENTS, TXN_REPLACEMENTS, TXN_CHANGES),
)


class SecondAttempt(BaseException):
    pass


async def take_step(kv, txn, call, key, scans):
    prefix = key[0]
    match call:
        case "get" | "exists" | "increment" | "delete":
            await getattr(kv, call)(key)
        case "get_many" | "delete_many":
            await getattr(kv, call)(deque([key]))
        case "scan":
            return [row async for row in kv.scan(prefix=prefix)]
        case "begin scan":  # which fetches all rows, but yields only one before the keys
            scans.append(kv.scan())
            await anext(scans[-1])
        case "finish scan":
            return [row async for row in scans.pop()] if scans else None
        case "put":
            await kv.put(key, "7")
        case "put_many":
            await kv.put_many(MappingProxyType({key: "7"}))
        case "transaction":
            await kv.transaction(then=[Put(key, "7")])
        case "update":
            await kv.update(key, lambda _old: "7")
        case "touch":
            await kv.touch(key, 600)
        case "apply touch":
            await kv.apply(Touch(key, 600))
        case "delete_range":
            await kv.delete_range(prefix=prefix)
        case "delete by pattern":
            await kv.delete_range(match=f"*{key}")
        case "nested delete_range":
            async with kv.begin() as nested:
                nested.delete_range(prefix=prefix)
        case "txn.get":
            await txn.get(key)
        case "txn.scan":
            await txn.scan(prefix=prefix)
        case "txn.expect":
            txn.expect(key, getattr(await kv.get_record(key), "value", None))
        case "txn.put":
            txn.put(key, "5")
        case "txn.delete":
            txn.delete(key)
        case "txn.delete_range":
            txn.delete_range(prefix=prefix)
        case "txn.increment":
            txn.increment(key)
        case "txn.append":
            txn.append(key, "1")
        case "txn.touch":
            txn.touch(key, 600)
        case "rival":
            await another_client(kv).put(key, "99")
    return None


def changed(call, value):
    """Returns what a write makes of a value, which is a number or None."""
    if "increment" in call:
        return (value or 0) + 1
    if "append" in call:
        return (value or 0) * 10 + 1
    if "delete" in call or "touch" in call:
        return None if "delete" in call else value
    return 5 if call == "txn.put" else 99 if call == "rival" else 7


def keys_of(call, key):
    return RANGES[key] if call.endswith(("scan", "delete_range")) else [key]


class Model:
    def __init__(self, stored):
        self.stored = dict(stored)
        self.buffered = []
        self.validated = set()
        self.seen, self.guarded = {}, {}
        """By key, whether the rival has written since the function read it through the client."""
        self.scans = []
        self.may_conflict = self.has_begun_a_scan = False

    def refuses(self, call, key):
        if call in CLIENT_RANGE_DELETES:
            return any(map(self.stored.get, self.validated.intersection(keys_of(call, key))))
        return call in (*CLIENT_WRITES, *CLIENT_TOUCHES) and key in self.validated

    def step(self, call, key):
        keys = keys_of(call, key)
        if call == "begin scan":
            self.has_begun_a_scan = True
            self.scans.append({each: False for each in KEYS if self.stored[each]})
        elif call == "finish scan":
            self.seen = (self.scans.pop() if self.scans else {}) | self.seen
        elif call in CLIENT_READS or call == "txn.expect":
            for each in keys:
                if call != "scan" or self.stored[each]:
                    self.seen.setdefault(each, False)
        if call in TXN_READS:
            self.validated.update(keys)
        elif call.startswith("txn."):
            # Deleting a range once more relies on nothing.
            is_repeated = call == "txn.delete_range" and (call, key) in self.buffered
            self.buffered += [(call, each) for each in keys]
            if call in TXN_REPLACEMENTS and not is_repeated:
                self.guarded |= {each: True for each in keys if each in self.seen}
            self.may_conflict |= is_repeated
        elif call not in CLIENT_READS:
            self.write(call, keys)

    def write(self, call, keys):
        for key in keys:
            self.stored[key] = changed(call, self.stored[key])
            # A `Client` reports the rows of a scan before it yields them.
            is_read = key in self.validated or self.has_begun_a_scan
            self.may_conflict |= call == "rival" and is_read
            for reads in (self.seen, *self.scans):
                if call == "rival" and key in reads:
                    reads[key] = True
                elif call not in CLIENT_TOUCHES or reads is not self.seen:
                    reads.pop(key, None)
            if key not in self.seen:
                self.guarded.pop(key, None)

    @property
    def loses_an_update(self):
        return any(self.seen[key] for key in self.guarded)

    def commit(self):
        for call, key in self.buffered:
            self.stored[key] = changed(call, self.stored[key])


def draw(seed, has_rival):
    random = Random(seed)
    # Most functions stay with few keys, so that their steps meet.
    keys = random.choices(KEYS, k=2)
    calls = [random.choice(random.choice(KINDS)) for _ in range(random.randint(3, 6))]
    if has_rival:
        calls.insert(random.randint(1, len(calls)), "rival")
    if "finish scan" in calls:
        calls.insert(0, "begin scan")
    stored = {key: random.choice([3, 3, 3, None]) for key in KEYS}
    return stored, [(call, random.choice(keys)) for call in calls]


async def judge(client, take_step, cases):
    for number, (stored, steps) in enumerate(cases):
        kv, model, attempts = client.prefixed(f"{{t}}{number}/"), Model(stored), []
        await kv.put_many({"0": "0"} | {key: str(n) for key, n in stored.items() if n})

        async def function(txn, kv=kv, model=model, steps=steps, attempts=attempts):
            if attempts:
                raise SecondAttempt
            attempts.append(scans := [])
            for call, key in steps:
                try:
                    await take_step(kv, txn, call, key, scans)
                except InvalidArgument:
                    assert model.may_conflict or model.refuses(call, key), (call, key, steps)
                else:
                    model.step(call, key)

        try:
            await kv.run(function)
        except SecondAttempt:
            assert model.may_conflict or model.loses_an_update, ("needless conflict", stored, steps)
        else:
            assert not model.loses_an_update, ("lost update", stored, steps)
            model.commit()
        found = {key.decode(): int(value) for key, value in (await kv.get_many(KEYS)).items()}
        assert found == {key: n for key, n in model.stored.items() if n}, (stored, steps)


def check(background, kind, cases):
    step = blocking(take_step) if kind is Client else take_step
    run_program(judge, kind, background.cluster.endpoints, step, cases)


@pytest.mark.parametrize("has_rival", [False, True], ids=["alone", "with a rival"])
@pytest.mark.parametrize("seed", range(20))
def test_a_function_conflicts_only_with_another_client(background, seed, has_rival):
    cases = [draw(seed * 1000 + number, has_rival) for number in range(150)]
    check(background, Client if seed % 2 else AsyncClient, cases)


@pytest.mark.parametrize("kind", [AsyncClient, Client])
def test_each_read_meets_each_write_through_the_client_and_through_txn(background, kind):
    reads = [["get"], ["scan"], ["txn.get"], ["txn.scan"], ["txn.expect"]]
    between = [*CLIENT_WRITES, *CLIENT_TOUCHES, *CLIENT_RANGE_DELETES]
    functions = [[*read, write, "txn.put"] for read in reads for write in between]
    functions += [["begin scan", write, "finish scan", "txn.put"] for write in between]
    functions += [["get", "rival", write] for write in (*TXN_REPLACEMENTS, *TXN_CHANGES)]
    functions += [[write, "get", "rival", "txn.put"] for write in (*between, *TXN_REPLACEMENTS)]
    functions += [["scan", "rival", touch, "txn.put"] for touch in CLIENT_TOUCHES]
    stored = dict.fromkeys(KEYS, 3)
    cases = [(stored, [(call, "b1") for call in each]) for each in functions]
    # The delete of other keys changes nothing for this one.
    for read, other in product(("get", "txn.get"), ("delete", "delete by pattern")):
        cases.append((stored, [(read, "b1"), (other, "b2"), ("rival", "b1"), ("txn.put", "b1")]))
    cases.append((stored | {"b2": None}, [("txn.scan", "b1"), ("delete by pattern", "b2")]))
    check(background, kind, cases)


async def test_a_scan_keeps_guarding_after_any_number_of_range_deletes(kv, monkeypatch):
    async def function(txn):
        async for key, value in kv.scan(prefix="{t}row/"):
            await kv.delete_range(prefix=b"{t}cache/" + key)
            if key == b"{t}row/9":
                seen.append(value)
                if len(seen) == 1:
                    await another_client(kv).increment(key, 100)
                txn.put(key, str(int(value) + 1))

    seen = []
    monkeypatch.setattr("kvstore.client.txn.outside_calls._RANGES_MAX", 2)
    await kv.put_many({f"{{t}}row/{number}": "0" for number in range(10)})
    await kv.run(function)
    assert await kv.get("{t}row/9") == b"101"
