"""The commands of client tracking, and the reads that a connection's requests cause to track."""

from contextlib import suppress
from functools import partial
from typing import Final

from kvstore.gateways.redis.core.command import NO_KEYS, CommandCall, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.numbers import parse_database
from kvstore.gateways.redis.core.replies import (
    OK,
    PushMessage,
    RedisError,
    Reply,
    SetReply,
    syntax_error,
)
from kvstore.gateways.redis.server.session import RedisSession
from kvstore.gateways.redis.tracking.options import (
    FLAGS,
    INVALIDATIONS,
    combine_options,
    parse_options,
)
from kvstore.gateways.redis.tracking.table import BYSTANDER, Invalidation, Tracker

group: Final = CommandGroup[RedisSession](
    "connection", CommandFlag.CONNECTION | CommandFlag.NOSCRIPT
)
_DIFFERENCE: Final = (
    "REDIRECT must name a connection of this gateway with the same token. [Invalidations]"
    "(../use/redis.md#client-side-caching) can come later than in Redis, and can be needless."
)


def begin_request(session: RedisSession, calls: list[CommandCall]) -> None:
    """Registers the keys that `calls` may read, and sets `session.tracked`."""
    tracker = session.tracker or BYSTANDER
    first = calls[0].command.name
    if session.queued is not None and first not in ("EXEC", "DISCARD"):
        return
    if session.queued is not None and first == "EXEC":
        calls = session.queued.calls
    tracked_calls = calls if _tracks_reads(tracker, calls) else []
    if first != "MULTI" and not first.startswith("CLIENT "):
        tracker.has_exception = False
    read, declared = _stored_keys(session, tracked_calls, tracker.options.prefixes)
    session.tracked = session.user.tracking.begin(tracker, read, declared)


def _tracks_reads(tracker: Tracker, calls: list[CommandCall]) -> bool:
    """Returns whether OPTIN, OPTOUT and CLIENT CACHING let the client cache what `calls` read."""
    if b"optin" in tracker.options.flags:
        return tracker.has_exception or any(each.command.name == "CLIENT CACHING" for each in calls)
    if b"optout" in tracker.options.flags:
        return not tracker.has_exception
    return True


def _stored_keys(
    session: RedisSession, calls: list[CommandCall], prefixes: list[bytes]
) -> tuple[list[bytes], list[bytes]]:
    """Returns the keys that read-only commands read, and those that scripts declare.

    With `prefixes`, returns only the keys whose names begin with one of them.
    """
    layout, database = session.user.store.layout, session.database
    starts = tuple(prefixes or [b""])
    read: list[bytes] = []
    declared: list[bytes] = []
    for call in calls:
        is_script = call.command.name.startswith("EVAL")
        if call.command.name == "SELECT":
            with suppress(RedisError):
                database = parse_database(call.arguments[0], layout)
        elif is_script or CommandFlag.READONLY in call.command.flags:
            keys = [layout.key(database, name) for name in call.keys if name.startswith(starts)]
            (declared if is_script else read).extend(keys)
    return read, declared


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
        target.push(PushMessage([b"message", INVALIDATIONS, names]))
    else:
        return False
    return True


@group.command("CLIENT TRACKING", -3, keys=NO_KEYS, difference=_DIFFERENCE)
async def _tracking(session: RedisSession, arguments: list[bytes]) -> Reply:
    given = parse_options(arguments[1:])
    tracker, tracking = session.tracker, session.user.tracking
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
    databases = session.user.store.layout.databases
    await tracking.prepare(databases if options.prefixes else [session.database])
    if tracker is None:
        tracker = Tracker(options, partial(_send, session))
    tracker.options = options
    tracker.is_redirect_broken = False
    if session.last_command == "EXEC":  # whose reads have already run
        tracker.has_missed = True
    session.tracker = tracker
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
    mode = {b"YES": b"optin", b"NO": b"optout"}.get(word)
    if mode is None:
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
    tracker = session.tracker
    return {
        b"flags": SetReply([b"off"] if tracker is None else _shown_flags(tracker)),
        b"redirect": await _getredir(session, []),
        b"prefixes": [] if tracker is None else tracker.options.prefixes,
    }


def _shown_flags(tracker: Tracker) -> list[bytes]:
    shown = [b"on"]
    for flag in [each for each in FLAGS if each in tracker.options.flags]:
        shown.append(flag)
        if tracker.has_exception and flag in (b"optin", b"optout"):
            shown.append(b"caching-yes" if flag == b"optin" else b"caching-no")
    if tracker.is_redirect_broken:
        shown.append(b"broken_redirect")
    return shown
