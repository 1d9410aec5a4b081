"""The audit log: logins, refusals, admin calls and tunnels. It contains keys, but never values.

The audit log is part of the node's log. Each of its lines has `logger=kvstore.audit`.
"""

from __future__ import annotations

import time
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

import structlog
from google.protobuf.message import Message

from kvstore.codec.text import to_cell
from kvstore.security.access import PREFIXES_MAX
from kvstore.service.auth.caller_context import CALLER_CONTEXT, CallerContext

_NAME: Final = "kvstore.audit"
_REPEAT_INTERVAL_S: Final = 60.0
"""The interval for logging a count of repeated refusals. A caller's first refusal per method is
logged at once."""
_REPEATS_TRACKED_MAX: Final = 1024
_TEXT_MAX: Final = 100
_NOT_LOGGED: Final = frozenset(
    {"token_hash", "token_hashes", "access"}
    | {"is_passed_on", "seen_epoch", "omit_prefixes", "versions"}
)
"""Request fields that are omitted from the log."""

_log = structlog.get_logger(_NAME)


@dataclass(slots=True)
class _RepeatedRefusals:
    """The refusals of one method to one caller since they were last logged."""

    since_s: float
    count: int = 0
    last: dict[str, str] | None = None


_repeats: Final[OrderedDict[tuple[object, ...], _RepeatedRefusals]] = OrderedDict()
"""The repeated refusals, oldest first."""


def log_login(caller_context: CallerContext) -> None:
    """Logs that a user has authenticated on a connection."""
    _log.info("login", **_caller_fields(caller_context))


def log_admin_call(caller_context: CallerContext, call: str, request: Message) -> None:
    """Logs a call that needs admin rights, with the fields of its request."""
    _log.info(
        "admin call", call=call, **dict(_fields_of(request)), **_caller_fields(caller_context)
    )


def log_tunnel(to: str, source: str) -> None:
    """Logs that the current caller has a tunnel to the node `to`, which sees it come from the
    address `source`."""
    _log.info("tunnel", to=to, source=source, **_caller_fields(CALLER_CONTEXT.get()))


def log_access_change(request: Message, epoch: int) -> None:
    """Logs that the current call has changed a user or a role."""
    _log.info(
        "access changed",
        epoch=epoch,
        **dict(_fields_of(request)),
        **_caller_fields(CALLER_CONTEXT.get()),
    )


def log_key_denial(reason: str, key: bytes | None) -> None:
    """Logs that the current caller was denied `key`, or a range of keys if `key` is None."""
    caller_context = CALLER_CONTEXT.get()
    if caller_context is not None:
        named = {} if key is None else {"key": _truncated(key)}
        log_refusal(caller_context, "/kvstore.v1.KV/Batch", reason.partition("\n")[0], **named)


def log_refusal(caller_context: CallerContext, call: str, reason: str, **more: str) -> None:
    """Logs a refused call, or only counts it if the caller was recently refused the same method."""
    caller = caller_context.caller
    repeat_key = (caller.user, caller.node, caller.peer.rpartition(":")[0], call)
    fields = {"call": call, "reason": reason, **more, **_caller_fields(caller_context)}
    repeats = _repeats.get(repeat_key)
    if repeats is not None:
        repeats.count += 1
        repeats.last = fields
        return
    _log.warning("refused", **fields)
    _repeats[repeat_key] = _RepeatedRefusals(time.monotonic())
    if len(_repeats) > _REPEATS_TRACKED_MAX:
        _log_repeats(_repeats.popitem(last=False)[1])


def flush_refusals() -> None:
    """Logs how often each refusal was repeated, once its reporting interval has passed.

    Call this regularly.
    """
    now_s = time.monotonic()
    while _repeats and now_s - next(iter(_repeats.values())).since_s >= _REPEAT_INTERVAL_S:
        repeat_key, repeats = _repeats.popitem(last=False)
        _log_repeats(repeats)
        if repeats.count:
            _repeats[repeat_key] = _RepeatedRefusals(now_s)


def _log_repeats(repeats: _RepeatedRefusals) -> None:
    if repeats.last is not None:
        _log.warning("refused", times=repeats.count, **repeats.last)


def log_wrong_token(caller_context: CallerContext, call: str, in_a_row: int) -> None:
    """Logs an unknown token. Only the 1st, 2nd, 4th, 8th... in a row are logged, so that guessing
    cannot fill the disk."""
    if in_a_row & (in_a_row - 1) == 0:
        _log.warning("wrong token", call=call, in_a_row=in_a_row, **_caller_fields(caller_context))


def log_call_terminated(caller_context: CallerContext, reason: str) -> None:
    """Logs that a running call was terminated because its caller lost the permission for it."""
    _log.warning("ended", reason=reason, **_caller_fields(caller_context))


def _caller_fields(caller_context: CallerContext | None) -> dict[str, str]:
    """Returns the log fields that identify the audit log and the caller."""
    named: dict[str, str | None] = {"logger": _NAME}
    if caller_context is not None:
        named |= {
            "user": caller_context.caller.user,
            "node": caller_context.caller.node,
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
