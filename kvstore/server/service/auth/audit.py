"""The audit log: logins, refusals, admin calls and tunnels. It contains keys, but never values.

The audit log is part of the node's log. Each of its lines has `logger=kvstore.audit`, and is
written at any log level.
"""

import logging
import time
from collections import Counter, OrderedDict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

import structlog
from google.protobuf.message import Message

from kvstore.codec.text import to_cell
from kvstore.generated.kvstore.v1.admin_pb2 import GetAccessRequest
from kvstore.security.access import PREFIXES_MAX, AccessChange
from kvstore.server.service.auth.caller_context import CALLER_CONTEXT, CallerContext

_NAME: Final = "kvstore.audit"
_REPEAT_INTERVAL_S: Final = 60.0
"""The interval for logging a count of repeated refusals. The first one is logged at once."""
DISTINCT_REFUSALS_MAX: Final = 16
"""The most different refusals of one method that are logged for a caller in that interval. Further
ones count as repeats, so that no caller can fill the disk."""
_REPEATS_TRACKED_MAX: Final = 1024
_TEXT_MAX: Final = 100
_KEYS_MAX: Final = 16
_NOT_LOGGED: Final = frozenset(
    {"token_hash", "token_hashes", "access"}
    | {"is_passed_on", "seen_epoch", "omit_prefixes", "versions"}
)
"""Request fields that are omitted from the log."""


def new_logger() -> Any:
    """Returns a logger that ignores the node's log level."""
    unfiltered = structlog.make_filtering_bound_logger(logging.INFO)
    return structlog.wrap_logger(None, wrapper_class=unfiltered)


_log = new_logger()


@dataclass(slots=True)
class _RepeatedRefusals:
    """The repeats of one refusal since it was last logged."""

    since_s: float
    count: int = 0
    last: dict[str, str] | None = None


_Source = tuple[str | None, str | None, str, str]
"""The user, node and host of a caller, and the method that it has called."""
_repeats: Final[OrderedDict[tuple[_Source, str], _RepeatedRefusals]] = OrderedDict()
"""The recent refusals, oldest first, by their source and by what was refused."""
_distinct: Final = Counter[_Source]()
"""The number of entries that each source has in `_repeats`."""


def log_login(caller_context: CallerContext) -> None:
    """Logs that a user has authenticated on a connection."""
    _log.info("login", **_caller_fields(caller_context))


def log_admin_call(caller_context: CallerContext, call: str, request: Message) -> None:
    """Logs a call that needs admin rights, with the fields of its request.

    Reads of the users are logged once for each connection and version of the users, because a
    repeat reveals nothing new, and a continuous backup makes one every two seconds. Forwarded
    reads count as one connection, because a node opens a new one for each.
    """
    if isinstance(request, GetAccessRequest):
        read = caller_context.caller.user, caller_context.caller.token_id, request.with_token_hashes
        if read in caller_context.logged_reads:
            return
        caller_context.logged_reads.add(read)
    _log.info("admin call", call=call, **dict(_fields_of(request)) | _caller_fields(caller_context))


def log_tunnel(to: str, source: str) -> None:
    """Logs that the current caller has a tunnel to the node `to`, which sees it come from the
    address `source`."""
    _log.info("tunnel", to=to, source=source, **_caller_fields(CALLER_CONTEXT.get()))


def log_access_change(
    change: AccessChange, request: Message | None, caller_context: CallerContext | None
) -> None:
    """Logs that `change` has taken effect. Only the node that has proposed it knows the request
    and its caller; another node names the users and roles."""
    names = {"users": [*change.users][:PREFIXES_MAX], "roles": [*change.roles]}
    fields = {k: v for k, v in names.items() if v} if request is None else dict(_fields_of(request))
    _log.info("access changed", epoch=change.epoch + 1, **fields, **_caller_fields(caller_context))


def log_key_denial(reason: str, keys: Sequence[bytes]) -> None:
    """Logs that the current caller was denied `keys`, or a range of keys if there are none."""
    caller_context = CALLER_CONTEXT.get()
    if caller_context is not None:
        named = {"key": _truncated(keys[0])} if keys else {}
        if len(keys) > 1:  # a client batches the calls of many callers
            named["more_keys"] = " ".join(map(_truncated, keys[1:_KEYS_MAX]))
        log_refusal(caller_context, "/kvstore.v1.KV/Batch", reason.partition("\n")[0], **named)


def log_refusal(caller_context: CallerContext, call: str, reason: str, **more: str) -> None:
    """Logs a refused call, or only counts it if it repeats a recent refusal."""
    flush_refusals()
    caller = caller_context.caller
    source = (caller.user, caller.node, caller.peer.rpartition(":")[0], call)
    repeat_key = source, " ".join((reason, *more.values()))
    if repeat_key not in _repeats and _distinct[source] >= DISTINCT_REFUSALS_MAX:
        repeat_key = source, ""
    fields = {"call": call, "reason": reason, **more, **_caller_fields(caller_context)}
    repeats = _repeats.get(repeat_key)
    if repeats is not None:
        repeats.count += 1
        repeats.last = fields
        return
    _log.warning("refused", **fields)
    _track(repeat_key)
    if len(_repeats) > _REPEATS_TRACKED_MAX:
        _log_oldest_repeats()


def flush_refusals() -> None:
    """Logs how often each refusal was repeated, once its reporting interval has passed.

    Call this regularly.
    """
    now_s = time.monotonic()
    while _repeats and now_s - next(iter(_repeats.values())).since_s >= _REPEAT_INTERVAL_S:
        if repeat_key := _log_oldest_repeats():
            _track(repeat_key)


def flush_all_refusals() -> None:
    """Logs the repeats that are still waiting for their interval. Call this before exiting."""
    while _repeats:
        _log_oldest_repeats()


def _track(repeat_key: tuple[_Source, str]) -> None:
    _repeats[repeat_key] = _RepeatedRefusals(time.monotonic())
    _distinct[repeat_key[0]] += 1


def _log_oldest_repeats() -> tuple[_Source, str] | None:
    """Forgets the oldest refusal. If it was repeated, logs how often, and returns its key."""
    repeat_key, repeats = _repeats.popitem(last=False)
    source = repeat_key[0]
    _distinct[source] -= 1
    if not _distinct[source]:
        del _distinct[source]
    if repeats.last is None:
        return None
    _log.warning("refused", times=repeats.count, **repeats.last)
    return repeat_key


def log_wrong_token(caller_context: CallerContext, call: str, in_a_row: int) -> None:
    """Logs an unknown token. Only the 1st, 2nd, 4th, 8th... in a row are logged, so that guessing
    cannot fill the disk."""
    if in_a_row & (in_a_row - 1) == 0:
        _log.warning("wrong token", call=call, in_a_row=in_a_row, **_caller_fields(caller_context))


def log_call_terminated(caller_context: CallerContext, call: str, reason: str) -> None:
    """Logs that a running call was terminated because its caller lost the permission for it."""
    _log.warning("ended", call=call, reason=reason, **_caller_fields(caller_context))


def _caller_fields(caller_context: CallerContext | None) -> dict[str, str]:
    """Returns the log fields that identify the audit log and the caller."""
    named: dict[str, str | None] = {"logger": _NAME}
    if caller_context is not None:
        named |= {
            "user": caller_context.caller.user,
            "node": caller_context.caller.node,
            "token": caller_context.caller.token_id,
            "peer": caller_context.caller.peer,
        }
    return {name: value for name, value in named.items() if value}


def _fields_of(request: Message, prefix: str = "") -> Iterator[tuple[str, object]]:
    """Yields the fields that a request sets, shortened, under names such as `grant.role`."""
    for field, value in request.ListFields():
        name = prefix + field.name
        if field.name in _NOT_LOGGED:
            continue
        if isinstance(value, Message):
            yield from _fields_of(value, f"{name}.")
        elif field.enum_type is not None and value in field.enum_type.values_by_number:
            yield name, field.enum_type.values_by_number[value].name
        elif isinstance(value, str | bytes | int | float):
            yield name, _truncated(value)
        else:
            yield name, [_truncated(each) for each in value[:PREFIXES_MAX]]


def _truncated(value: Any) -> Any:
    """Shortens a string or bytes value for the log. Returns other values unchanged."""
    if isinstance(value, bytes):
        return to_cell(value[:_TEXT_MAX])
    return value[:_TEXT_MAX] if isinstance(value, str) else value
