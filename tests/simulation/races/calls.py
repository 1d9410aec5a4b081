"""The calls that a race may name, each with what docs/use/guarantees.md promises about it.

A call announces its random arguments with `call.begin`, and reports its result with `call.end`.
The model has the value of each key, the TTL under `(TTL, key)`, and the highest fencing token under
`(FENCE, hash tag)`.
"""

import asyncio
from math import inf

import pytest

from kvstore import Compare, ConditionFailed, Delete, Fence, Fenced, Put
from tests.simulation.races.serial_order import Step, sees

TTL, FENCE = "ttl", "fence"
_CLOCK_ROUNDING_S = 0.003


class Call:
    """One call of a client. A key is a hash tag, which selects its partition, and a letter."""

    def __init__(self, episode, program, name, keys):
        self.program, self.kv = program, program.kv.prefixed(episode.prefix)
        self.episode, self.random, self.keys = episode, episode.random, keys
        self._text = f"{program.name}: {name}"
        self._start_s = episode.cluster.now_s
        self.steps = []

    def begin(self, arguments, effect=None):
        """`effect` is what the call may do if its outcome stays unknown."""
        self._text += f" {arguments}"
        self.episode.log(f"{self._text} ...")
        self.may(effect)

    def may(self, effect):
        self.steps = [Step(self._text, self._start_s, inf, effect)] if effect else []

    def end(self, result, *effects):
        """Each of `effects` has happened at one moment during the call."""
        text = f"{self._text} -> {result}"
        self.episode.log(text)
        self.steps = [Step(text, self._start_s, self.episode.cluster.now_s, e) for e in effects]

    def start_again(self, text):
        """What the call reports from now on has happened after this moment."""
        self._start_s = self.episode.cluster.now_s
        self.begin(text)

    def end_in_doubt(self):
        self.episode.log(f"{self._text} -> OutcomeUnknown")

    def key(self):
        """Returns mostly one of the first two keys, which share a partition."""
        return self.random.choice(self.keys + self.keys[:2] * 2)

    def some_keys(self):
        return self.random.sample(self.keys, self.random.choice((2, 2, 2, len(self.keys))))

    def keys_apart(self):
        """Returns two keys of different partitions."""
        first = self.key()
        return first, self.random.choice([key for key in self.keys if _tag(key) != _tag(first)])

    def value(self):
        return b"%d" % next(self.episode.numbers)

    def writes(self, keys):
        return {key: self.value() if self.random.random() < 0.8 else None for key in keys}

    def ttl_s(self, key):
        """Returns a TTL that no other call has, and lets `key` expire at any time after it."""
        ttl_s = (self.random.choice((5, 15, 40)) + next(self.episode.numbers)) / 1000
        expire = sees({(TTL, key): ttl_s}, _stored({key: None}))
        earliest_s = self._start_s + ttl_s - _CLOCK_ROUNDING_S
        self.episode.expiries.append(Step(f"{key} expires", earliest_s, inf, expire))
        return ttl_s

    def seen(self, rows, prefix=""):
        """Returns `rows` as a dict, with None for the other keys that have `prefix`."""
        absent = {key: None for key in self.keys if key.startswith(prefix)}
        return absent | {key.decode(): value for key, value in dict(rows).items()}


def _tag(key):
    return key[:-1]


def _stored(writes, ttl_s=None):
    return writes | {(TTL, key): ttl_s for key in writes}


def _operations(writes):
    return [Put(key, value) if value else Delete(key) for key, value in writes.items()]


def _provided(key, effect, *, exists):
    return lambda state: effect(state) if (key in state) == exists else None


# --- reads


async def get(call):
    call.begin(key := call.random.choice(call.keys))
    value = await call.kv.get(key)
    call.end(value, sees({key: value}))


async def get_all(call):
    """Each key is read at a moment of its own."""
    call.begin("keys")
    seen = call.seen(await call.kv.get_many(call.keys))
    call.end(seen, *[sees({key: value}) for key, value in seen.items()])


async def scan_partition(call):
    call.begin(tag := _tag(call.key()))
    seen = call.seen([row async for row in call.kv.scan(prefix=tag)], tag)
    call.end(seen, sees(seen))


async def scan_all(call):
    """Each partition is read at a moment of its own."""
    call.begin("keys")
    seen = call.seen([row async for row in call.kv.scan(limit=10)])
    tags = dict.fromkeys(map(_tag, seen))
    call.end(seen, *[sees({key: seen[key] for key in seen if _tag(key) == tag}) for tag in tags])


async def snapshot(call):
    call.begin("of all keys")
    async with call.kv.snapshot() as then:
        seen = call.seen(await then.get_many(call.keys))
    call.end(seen, sees(seen))


async def snapshot_twice(call):
    """A snapshot stays the same, whatever happens between its reads."""
    call.begin("of all keys")
    async with call.kv.snapshot() as then:
        seen = call.seen(await then.get_many(call.keys))
        await asyncio.sleep(call.random.choice((0.001, 0.05, 0.5)))
        later = call.seen([row async for row in then.scan()])
    call.end(f"{seen}, and later {later}", sees(seen), sees(later))
    assert later == seen


async def resume_first_scan(call):
    """Interrupts the initial scan of a watch. The copy is current once that scan has ended."""
    call.begin(f"after {(wanted := call.random.randint(1, 2))} keys")
    copy = {}
    async with call.kv.snapshot_and_watch() as changes:
        while len(copy) < wanted and await _copy_a_change(changes, copy):
            pass
    if not changes.is_in_snapshot:
        return
    await asyncio.sleep(call.random.choice((0.001, 0.01)))
    call.start_again(f"with {copy}")
    async with call.kv.watch(cursor=changes.cursor) as changes:
        while await _copy_a_change(changes, copy):
            pass
    seen = call.seen(copy)
    call.end(seen, *[sees({key: value}) for key, value in seen.items()])


async def _copy_a_change(changes, copy):
    """Returns whether the initial scan goes on."""
    copy.update({each.key: each.value for each in await changes.take(1, wait_s=0.01)})
    return changes.is_in_snapshot


# --- writes of one key


async def put(call):
    key, value = call.key(), call.value()
    call.begin({key: value}, effect := sees({}, _stored({key: value})))
    await call.kv.put(key, value)
    call.end("done", effect)


async def put_with_ttl(call):
    key, value = call.key(), call.value()
    ttl_s = call.ttl_s(key)
    call.begin(f"{ {key: value} } for {ttl_s} s", effect := sees({}, _stored({key: value}, ttl_s)))
    await call.kv.put(key, value, ttl=ttl_s)
    call.end("done", effect)


async def touch(call):
    ttl_s = call.ttl_s(key := call.key())
    renewal = _provided(key, sees({}, {(TTL, key): ttl_s}), exists=True)
    call.begin(f"{key} for {ttl_s} s", renewal)
    existed = await call.kv.touch(key, ttl_s)
    call.end(existed, renewal if existed else sees({key: None}))


async def delete(call):
    key = call.key()
    call.begin(key, removal := _provided(key, sees({}, _stored({key: None})), exists=True))
    existed = await call.kv.delete(key)
    call.end(existed, removal if existed else sees({key: None}))


# --- transactions


async def write_two(call):
    """Writes in two partitions, and reads nothing."""
    await _write(call, call.writes(call.keys_apart()))


async def flip_all(call):
    """Creates all keys, or deletes them all, after which no revision shows that they existed."""
    await _write(call, dict.fromkeys(call.keys, call.random.choice((call.value(), None))))


async def _write(call, writes):
    call.begin(writes, effect := sees({}, _stored(writes)))
    await call.kv.transaction(then=_operations(writes))
    call.end("done", effect)


async def read_keys(call):
    call.begin(keys := call.some_keys())
    async with call.kv.begin() as txn:
        seen = {key: await txn.get(key) for key in keys}
    call.end(seen, sees(seen))


async def expect_absent(call):
    """Reads one key, and expects another of its partition to be absent, as a cache would."""
    absent, key = call.random.sample(call.keys[:2], 2)
    call.begin(f"{absent}, and read {key}")
    async with call.kv.begin() as txn:
        txn.expect(absent, None)
        value = await txn.get(key)
    call.end(value, sees({absent: None, key: value}))


async def read_and_write(call):
    """Reads a key, and writes one in another partition."""
    key, written = call.keys_apart()
    call.begin(f"{key}, {(writes := call.writes([written]))}")
    async with call.kv.begin() as txn:
        seen = {key: await txn.get(key)}
        txn.do(*_operations(writes))
        call.may(effect := sees(seen, _stored(writes)))
    call.end(seen, effect)


async def scan_and_write(call):
    """Reads the range of one partition, and writes a key in another."""
    key, written = call.keys_apart()
    call.begin(f"{_tag(key)}, {(writes := call.writes([written]))}")
    async with call.kv.begin() as txn:
        seen = call.seen(await txn.scan(prefix=_tag(key)), _tag(key))
        txn.do(*_operations(writes))
        call.may(effect := sees(seen, _stored(writes)))
    call.end(seen, effect)


async def scan_part_and_write(call):
    """Reads a range whose bounds or limit fall on keys, and writes a key in another partition."""
    (key, written), random = call.keys_apart(), call.random
    start = random.choice((key, key, _tag(key)))
    end = random.choice((f"{key}\0", f"{_tag(key)}z"))
    limit, reverse = random.choice((None, 1, 1)), random.random() < 0.4
    options = {"start": start, "end": end, "limit": limit, "reverse": reverse}
    covered = sorted((each for each in call.keys if start <= each < end), reverse=reverse)
    call.begin(f"{options}, {(writes := call.writes([written]))}")
    async with call.kv.begin() as txn:
        rows = {each.decode(): value for each, value in await txn.scan(**options)}
        if len(rows) == limit:
            del covered[covered.index(*rows) + 1 :]
        assert list(rows) == [each for each in covered if each in rows]
        seen = dict.fromkeys(covered) | rows
        txn.do(*_operations(writes))
        call.may(effect := sees(seen, _stored(writes)))
    call.end(seen, effect)


# --- rejected transactions


async def compare_and_reject(call):
    """Deletes a key at a revision that it never has, unless another key exists."""
    key, compared = call.keys_apart()
    call.begin(f"{key}, unless {compared} exists")
    try:
        assert await call.kv.transaction([Compare.exists(compared)], otherwise=[_rejected(key)])
    except ConditionFailed as rejection:
        _end_rejected(call, {compared: None}, key, rejection)
    else:
        call.end("it exists", _provided(compared, sees({}), exists=True))


async def read_and_reject(call):
    """Reads a key, and deletes another at a revision that it never has."""

    async def read(txn, key):
        return {key: await txn.get(key)}

    await _reject_after(call, read)


async def scan_and_reject(call):
    """Reads the range of one partition, and deletes a key at a revision that it never has."""

    async def read(txn, key):
        return call.seen(await txn.scan(prefix=_tag(key)), _tag(key))

    await _reject_after(call, read)


async def _reject_after(call, read):
    (key, read_key), seen, retries = call.keys_apart(), {}, call.random.random() < 0.5
    call.begin(f"{read_key}, {key} in `{'run' if retries else 'begin'}`")

    async def attempt(txn):
        seen.update(await read(txn, read_key))
        txn.do(_rejected(key))
        # With two conditions, the rejection may come from a partition that is not the primary.
        txn.put(f"unused{_tag(read_key)}", b"", if_absent=True)

    async def attempt_once():
        async with call.kv.begin() as txn:
            await attempt(txn)

    with pytest.raises(ConditionFailed) as rejection:
        await (call.kv.run(attempt) if retries else attempt_once())
    _end_rejected(call, seen, key, rejection.value)


def _rejected(key):
    return Delete(key, if_revision=1 << 40)


def _end_rejected(call, seen, key, rejection):
    """The error says whether `key` exists, which must hold at one moment with what was `seen`."""
    call.end(f"{seen}, {rejection}", _provided(key, sees(seen), exists=bool(rejection.revision)))


async def read_and_raise(call):
    """`run` passes on its function's exception only if the reads show one moment."""
    call.begin(keys := call.some_keys())

    async def attempt(txn):
        raise _Aborted({key: await txn.get(key) for key in keys})

    try:
        await call.kv.run(attempt)
    except _Aborted as aborted:
        call.end(*aborted.args, sees(*aborted.args))


class _Aborted(Exception):
    pass


# --- fences


async def abandon_lock(call):
    """Stops renewing a lock, and must know that it is lost by the time its key is gone."""
    call.begin(name := f"{_tag(call.key())}lock{call.value().decode()}")
    async with call.kv.lock(name, ttl=1.5) as lock:
        await asyncio.sleep(1)  # a renewal ends meanwhile
        lock._renewer.cancel()
        while await call.kv.exists(name):
            await asyncio.sleep(0.1)
        assert lock.is_lost
    call.end("lost")


async def fenced_put(call):
    key, value = call.key(), call.value()
    await _fenced(call, {key: value}, lambda fence: call.kv.put(key, value, fence=fence))


async def fenced_write_two(call):
    writes = {key: call.value() for key in call.keys_apart()}
    operations = _operations(writes)
    await _fenced(call, writes, lambda fence: call.kv.transaction(then=operations, fence=fence))


async def fenced_and_reject(call):
    """A rejected transaction leaves neither its earlier write nor its token behind."""
    written, key = call.random.sample(call.keys, 2)
    call.begin(f"{written}, {key} with the highest token")
    operations = [Put(written, call.value()), _rejected(key)]
    with pytest.raises(ConditionFailed) as rejection:
        await call.kv.transaction(then=operations, fence=Fence(call.episode.prefix.encode(), 1000))
    _end_rejected(call, {}, key, rejection.value)


async def _fenced(call, writes, send):
    token = next(call.episode.numbers) // 4 + call.random.randint(1, 3)
    tokens = {(FENCE, _tag(key)): token for key in writes}

    def accepted(state):
        return None if any(state.get(each, 0) > token for each in tokens) else writes | tokens

    call.begin(f"{writes} with token {token}", accepted)
    try:
        await send(Fence(call.episode.prefix.encode(), token))
    except Fenced:
        call.end("Fenced", lambda state: None if accepted(state) else {})
    else:
        call.end("done", accepted)
