"""The commands of client tracking, and the reads that a connection's requests cause to track."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

from kvstore.redis.core.command import NO_KEYS, CommandCall, CommandFlag, CommandGroup
from kvstore.redis.core.layout import DATABASES
from kvstore.redis.core.numbers import parse_database
from kvstore.redis.core.replies import OK, PushMessage, RedisError, Reply, SetReply, syntax_error
from kvstore.redis.server.session import RedisSession
from kvstore.redis.tracking.options import FLAGS, combine_options, parse_options
from kvstore.redis.tracking.table import BYSTANDER, Invalidation, Tracker

group: Final = CommandGroup[RedisSession](
    "connection", CommandFlag.CONNECTION | CommandFlag.NOSCRIPT
)
_DIFFERENCE: Final = (
    "REDIRECT must name a connection of this gateway with the same token. [Invalidations]"
    "(../use/redis.md#client-side-caching) can come later than in Redis, and can be needless."
)


def begin_request(session: RedisSession, calls: list[CommandCall]) -> None:
    """Registers the keys that `calls` may read, and sets `session.tracked`."""
    tracker, first = session.tracker or BYSTANDER, calls[0].command.name
    has_exception, flags = tracker.has_exception, tracker.options.flags
    if session.queued is not None and first not in ("EXEC", "DISCARD"):
        return
    tracker.has_exception &= first == "MULTI" or first.startswith("CLIENT ")
    if session.queued is not None and first == "EXEC":
        calls = session.queued.calls
    if b"optin" in flags:
        is_tracked = has_exception or any(each.command.name == "CLIENT CACHING" for each in calls)
    else:
        is_tracked = not (has_exception and b"optout" in flags)
    database, read, declared = session.database, list[bytes](), list[bytes]()
    key_of, prefixes = session.user.store.layout.key, tuple(tracker.options.prefixes) or b""
    for call in calls if is_tracked else ():
        name = call.command.name
        if name == "SELECT":
            with suppress(RedisError):
                database = parse_database(call.arguments[0])
        elif name.startswith("EVAL") or CommandFlag.READONLY in call.command.flags:
            keys = [key_of(database, each) for each in call.keys if each.startswith(prefixes)]
            (declared if name.startswith("EVAL") else read).extend(keys)
    session.tracked = session.user.tracking.begin(tracker, read, declared)


def _send(session: RedisSession, tracker: Tracker, names: Invalidation) -> bool:
    redirect = tracker.options.redirect
    target = session if redirect is None else session.shared.sessions.get(redirect)
    if target is None or target.is_closing:
        tracker.is_redirect_broken = True
        if session.protocol == 3:
            session.push(PushMessage([b"tracking-redir-broken", redirect]))
    elif target.login is not session.login:
        session.drop("its invalidations are redirected to a connection with another token")
    elif target.protocol == 3:
        target.push(PushMessage([b"invalidate", names]))
    elif redirect is not None and target.subscriptions:
        target.push(PushMessage([b"message", b"__redis__:invalidate", names]))
    else:
        return False
    return True


@group.command("CLIENT TRACKING", -3, keys=NO_KEYS, difference=_DIFFERENCE)
async def _tracking(session: RedisSession, arguments: list[bytes]) -> Reply:
    given, tracker, tracking = parse_options(arguments[1:]), session.tracker, session.user.tracking
    if given.redirect is not None:
        target = session.shared.sessions.get(given.redirect)
        if target is None or target.login is not session.login:
            raise RedisError(
                "ERR The client ID you want redirect to does not exist on this gateway with your "
                "token. Connect both to the same gateway, or use RESP3 without REDIRECT"
            )
    if arguments[0].upper() == b"OFF":
        session.stop_tracking()
        return OK
    if arguments[0].upper() != b"ON":
        raise syntax_error()
    options = combine_options(None if tracker is None else tracker.options, given)
    await tracking.prepare(range(DATABASES) if options.prefixes else [session.database])
    tracker = session.tracker = tracker or Tracker(options, partial(_send, session))
    tracker.options, tracker.is_redirect_broken = options, False
    tracker.has_missed |= session.last_command == "EXEC"  # whose reads have already run
    tracking.add(tracker)
    return OK


@group.command("CLIENT CACHING", 3, keys=NO_KEYS)
async def _caching(session: RedisSession, arguments: list[bytes]) -> Reply:
    if session.tracker is None:
        raise RedisError(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN "
            "or OPTOUT mode enabled"
        )
    word = arguments[0].upper()
    if (mode := {b"YES": b"optin", b"NO": b"optout"}.get(word)) is None:
        raise syntax_error()
    if mode not in session.tracker.options.flags:
        raise RedisError(
            f"ERR CLIENT CACHING {word.decode()} is only valid when tracking is enabled in "
            f"{mode.decode().upper()} mode."
        )
    session.tracker.has_exception = session.last_command != "EXEC"
    return OK


@group.command("CLIENT GETREDIR", 2, keys=NO_KEYS)
async def _getredir(session: RedisSession, _arguments: list[bytes]) -> Reply:
    return -1 if session.tracker is None else session.tracker.options.redirect or 0


@group.command("CLIENT TRACKINGINFO", 2, keys=NO_KEYS)
async def _trackinginfo(session: RedisSession, _arguments: list[bytes]) -> Reply:
    flags, prefixes = [b"off"], []
    if (tracker := session.tracker) is not None:
        shown, prefixes = tracker.options.flags, tracker.options.prefixes
        flags = [b"on"]
        for flag in filter(shown.__contains__, FLAGS):
            flags.append(flag)
            if tracker.has_exception and flag in (b"optin", b"optout"):
                flags.append(b"caching-yes" if flag == b"optin" else b"caching-no")
        flags += [b"broken_redirect"] * tracker.is_redirect_broken
    redirect = await _getredir(session, [])
    return {b"flags": SetReply(flags), b"redirect": redirect, b"prefixes": prefixes}
