"""What a single Redis server replies, writes and publishes, as effects on a dict.

The state has a `Value` for each key, a `Watched` for each WATCH of a key, and the number of
published messages. A command is a line of text, and its reply has text instead of bytes.
"""

from collections import ChainMap
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, NamedTuple

PUBLISHED = "published"
UNKNOWN = "-UNKNOWN"
"""The reply of a command that may have taken effect. It matches any reply of the model."""
SOME_TTL = "some"
"""Stands for any positive reply of PTTL."""


class Value(NamedTuple):
    kind: str
    content: Any
    ttl_ms: int | None = None
    """No two commands set the same TTL, so this number also says which expiry removes the key."""


class Watched(Enum):
    PRESENT = auto()
    ABSENT = auto()
    CREATED_UNSEEN = auto()
    """Unlike in Redis, EXEC may succeed if the key is absent again."""
    CHANGED = auto()


class Refused(Exception):
    """The command has an error reply, which begins with this word."""


@dataclass
class Model:
    """Makes the effects of the steps of one history."""

    has_events: bool
    messages: list[tuple[str, str]] = field(default_factory=list)
    """The channel and text of all messages, in the order in which one subscriber has got them."""

    def command(self, line, reply, watch=None):
        """`watch` is the number of the connection's current WATCH."""
        return self._effect(lambda server: server.run(line), reply, watch)

    def multi(self, lines, reply, watch=None):
        def run(server):
            may_run, may_abort = server.end_watch()
            if not may_run or (may_abort and reply is None):
                return None
            return [server.run(line) for line in lines]

        return self._effect(run, reply, watch)

    def expiry(self, ttl_ms):
        return self._effect(lambda server: server.expire(ttl_ms), None, None)

    def subscription(self, received, *, is_open):
        """A subscriber gets all later messages, or the first of them if it was disconnected."""

        def effect(state):
            later = self.messages[state.get(PUBLISHED, 0) :]
            return {} if received == (later if is_open else later[: len(received)]) else None

        return effect

    def _effect(self, run, reply, watch):
        def effect(state):
            server = _Server(state, self.has_events, watch)
            if reply not in (run(server), UNKNOWN):
                return None
            if server.messages:
                first = state.get(PUBLISHED, 0)
                end = server.data[PUBLISHED] = first + len(server.messages)
                if self.messages[first:end] != server.messages:
                    return None
            return server.data.maps[0]

        return effect


class _Server:
    """Runs the commands of one step. The command NAME is the method `do_name`."""

    def __init__(self, state, has_events, watch):
        self.data = ChainMap({}, state)
        self.messages = []
        self._has_events, self._watch = has_events, watch

    def run(self, line):
        name, *arguments = line.split()
        try:
            return getattr(self, f"do_{name.lower()}")(*arguments)
        except Refused as error:
            return f"-{error}"

    def expire(self, ttl_ms):
        for key, value in self.data.maps[1].items():
            if isinstance(value, Value) and value.ttl_ms == ttl_ms:
                self._store(key, None)

    def end_watch(self):
        """Returns whether EXEC may run its commands, and whether it may abort."""
        may_run, may_abort = True, False
        for (watch, key), status in self._watches():
            if watch == self._watch:
                is_unseen = status is Watched.CREATED_UNSEEN
                may_run &= not (status is Watched.CHANGED or (is_unseen and self.data.get(key)))
                may_abort |= is_unseen
                self.data[watch, key] = None
        return may_run, may_abort

    def _watches(self):
        return [each for each in self.data.items() if isinstance(each[1], Watched)]

    def _lookup(self, key):
        value = self.data.get(key)
        if value and self.data.get((self._watch, key)) is Watched.CREATED_UNSEEN:
            self.data[self._watch, key] = Watched.CHANGED
        return value

    def _content(self, key, kind, default=()):
        value = self._lookup(key)
        if value and value.kind != kind:
            raise Refused("WRONGTYPE")
        return value.content if value else default

    def _store(self, key, value, *events):
        self.data[key] = value
        for (watch, watched_key), status in self._watches():
            if watched_key == key:
                is_seen = watch == self._watch or status in (Watched.PRESENT, Watched.CHANGED)
                self.data[watch, key] = Watched.CHANGED if is_seen else Watched.CREATED_UNSEEN
        if self._has_events:
            self.messages += [(f"__keyspace@0__:{key}", event) for event in events]

    def _change(self, key, kind, content, event):
        """Keeps the TTL, and deletes a collection that has become empty."""
        if content:
            old = self.data.get(key)
            self._store(key, Value(kind, content, old and old.ttl_ms), event)
        else:
            self._store(key, None, event, "del")

    # --- any type

    def do_watch(self, *keys):
        for key in keys:
            if not self.data.get((self._watch, key)):
                exists = self.data.get(key)
                self.data[self._watch, key] = Watched.PRESENT if exists else Watched.ABSENT
        return "OK"

    def do_publish(self, channel, text):
        self.messages.append((channel, text))
        return "OK"

    def do_exists(self, *keys):
        return sum(bool(self._lookup(key)) for key in keys)

    def do_type(self, key):
        return value.kind if (value := self._lookup(key)) else "none"

    def do_del(self, *keys):
        existing = [key for key in keys if self._lookup(key)]
        for key in existing:
            self._store(key, None, "del")
        return len(existing)

    def do_rename(self, source, target):
        if not (value := self._lookup(source)):
            raise Refused("ERR no such key")
        self._store(source, None, "rename_from")
        self._store(target, value, "rename_to")
        return "OK"

    def do_pexpire(self, key, ttl_ms):
        if value := self._lookup(key):
            self._store(key, value._replace(ttl_ms=int(ttl_ms)), "expire")
        return int(bool(value))

    def do_persist(self, key):
        if self.do_pttl(key) != SOME_TTL:
            return 0
        self._store(key, self.data[key]._replace(ttl_ms=None), "persist")
        return 1

    def do_pttl(self, key):
        if not (value := self._lookup(key)):
            return -2
        return SOME_TTL if value.ttl_ms else -1

    # --- strings

    def do_get(self, key):
        return self._content(key, "string", None)

    def do_mget(self, *keys):
        return [self.do_get(key) if self.do_type(key) == "string" else None for key in keys]

    def do_set(self, key, text, option=None, ttl_ms=None):
        if option == "NX" and self._lookup(key):
            return None
        if option == "KEEPTTL":
            self._change(key, "string", text, "set")
        elif option == "PX":
            self._store(key, Value("string", text, int(ttl_ms)), "set", "expire")
        else:
            self._store(key, Value("string", text), "set")
        return "OK"

    def do_mset(self, *pairs):
        for key, text in zip(pairs[::2], pairs[1::2], strict=True):
            self.do_set(key, text)
        return "OK"

    def do_getdel(self, key):
        text = self.do_get(key)
        self.do_del(key)
        return text

    def do_incr(self, key):
        number = int(self.do_get(key) or 0) + 1
        self._change(key, "string", str(number), "incrby")
        return number

    # --- lists

    def do_lrange(self, key, _first, _last):
        return list(self._content(key, "list"))

    def do_rpush(self, key, *elements):
        content = self._content(key, "list") + elements
        self._change(key, "list", content, "rpush")
        return len(content)

    def do_lset(self, key, _first, element):
        if not (content := self._content(key, "list")):
            raise Refused("ERR no such key")
        self._change(key, "list", (element, *content[1:]), "lset")
        return "OK"

    def do_lpop(self, key):
        if not (content := self._content(key, "list")):
            return None
        self._change(key, "list", content[1:], "lpop")
        return content[0]

    def do_lmove(self, source, target, _left, _right, _timeout=None):
        if content := self._content(source, "list"):
            self.do_rpush(target, content[0])
        return self.do_lpop(source)

    do_blmove = do_lmove

    def do_blpop(self, key, _timeout):
        return (element := self.do_lpop(key)) and [key, element]

    # --- hashes, sets and sorted sets

    def do_hvals(self, key):
        return sorted(text for _name, text in self._content(key, "hash"))

    def do_hset(self, key, *pairs):
        old = dict(self._content(key, "hash"))
        new = old | dict(zip(pairs[::2], pairs[1::2], strict=True))
        self._change(key, "hash", tuple(sorted(new.items())), "hset")
        return len(new) - len(old)

    def do_hdel(self, key, name):
        fields = dict(self._content(key, "hash"))
        if fields.pop(name, None) is None:
            return 0
        self._change(key, "hash", tuple(fields.items()), "hdel")
        return 1

    def do_sunion(self, *keys):
        return sorted({member for key in keys for member in self._content(key, "set")})

    def do_sadd(self, key, *new_members):
        self._change(key, "set", tuple(sorted(self._content(key, "set") + new_members)), "sadd")
        return len(new_members)

    def do_sunionstore(self, target, *keys):
        if members := tuple(self.do_sunion(*keys)):
            self._store(target, Value("set", members), "sunionstore")
        else:
            self.do_del(target)
        return len(members)

    def do_zrange(self, key, _first, _last):
        return list(self._content(key, "zset"))

    def do_zadd(self, key, _zero, new_member):
        self._change(key, "zset", tuple(sorted((*self._content(key, "zset"), new_member))), "zadd")
        return 1

    def do_zpopmin(self, key):
        if not (content := self._content(key, "zset")):
            return []
        self._change(key, "zset", content[1:], "zpopmin")
        return [content[0], "0"]

    def do_bzpopmin(self, key, _timeout):
        return [key, *popped] if (popped := self.do_zpopmin(key)) else None
