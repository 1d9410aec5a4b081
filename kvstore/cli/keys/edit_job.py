"""Implements `kvstore edit`."""

import math
import time
from argparse import Namespace
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from kvstore import AsyncClient
from kvstore.cli.keys.editor import Draft, choose_editor, suffix_for
from kvstore.cli.options import Options
from kvstore.cli.signals import abort_on_sigterm
from kvstore.cli.suggestions import connection_options, spelled_out
from kvstore.client.lock_records import is_lock_record
from kvstore.codec.text import path_argument, to_shell_word
from kvstore.console.printing import print_message, reporting_applied_write, shortened
from kvstore.errors import ConditionFailed, ConfigurationError, InvalidArgument, PermissionDenied

_AT_ONCE_S: Final = 1.0
"""An editor that exits sooner has probably handed the file to another process."""


class _Original(NamedTuple):
    """The key as it was before the edit. An absent key has revision 0."""

    key: bytes
    value: bytes = b""
    revision: int = 0
    ttl_s: float | None = None


def run_edit(options: Options, args: Namespace) -> None:
    """Reads the key, runs the editor and stores the text. No call is open while the editor runs."""
    editor = choose_editor()
    original = options.run(partial(_read, args.key))
    # The options of `kvstore shell` do not apply to a command that is typed outside it.
    cluster = connection_options(args) if options.connection is None else spelled_out(options)
    with abort_on_sigterm():
        draft = Draft(original.value, suffix_for(original.key, original.value))
        try:
            started_s = time.monotonic()
            draft.edit(editor)
            is_quick = time.monotonic() - started_s < _AT_ONCE_S
            if (text := draft.changed_text()) == b"":
                put = _put_command(original, "--value ''", cluster)
                raise ConfigurationError(
                    f"the file is empty, so nothing was written; to store that: {put}"
                )
            revision = options.run(partial(_store, original, text)) if text else original.revision
        except ConditionFailed as conflict:
            reported = original._replace(revision=conflict.revision)
            _rescue(draft, reported, cluster, "to overwrite the key with it")
            raise
        except BaseException:
            _rescue(draft, original, cluster, "to store it")
            raise
        draft.remove()
    result = {"key": original.key, "changed": text is not None, "revision": revision}
    if text is None:
        hint = "; if the editor is still open, give it an option such as --wait" * is_quick
        print_message(f"the file is unchanged, so nothing was written{hint}")
        options.show(result)
    else:
        with reporting_applied_write():
            options.show(result, str(revision))


async def _read(key: bytes, client: AsyncClient) -> _Original:
    """Raises an error if the key cannot be edited, so that the user wastes no work."""
    record = await client.get_record(key)
    if not (await client._own_rights()).may_write(key):
        raise PermissionDenied(f"your roles do not allow you to write the key {shortened(key)}")
    if refusals := await client._lasting_read_only([key]):
        raise refusals[key]
    if record is None:
        print_message(f"there is no key {shortened(key)}; saving a text creates it")
        return _Original(key)
    if is_lock_record(key, record.value):
        raise InvalidArgument(
            f"the key {shortened(key)} belongs to a lock, which an edit would break"
        )
    if not _is_text(record.value):
        raise InvalidArgument(
            f"the value of {shortened(key)} is binary, and an editor could damage it; use kvstore"
            " get and kvstore put"
        )
    ttl_s = await client.ttl(key) if record.expiry_ms else None
    return _Original(key, record.value, record.mod_revision, ttl_s)


def _is_text(value: bytes) -> bool:
    with suppress(UnicodeDecodeError):
        return "\0" not in value.decode()
    return False


async def _store(original: _Original, text: bytes, client: AsyncClient) -> int:
    try:
        return await client.put(original.key, text, if_revision=original.revision, keep_ttl=True)
    except ConditionFailed as problem:
        what = "was changed or deleted" if original.revision else "was created"
        what += ", or has expired," * (original.ttl_s is not None)
        problem.args = (
            f"the key {shortened(original.key)} {what} during your edit, so nothing was written",
            *problem.args[1:],
        )
        raise


def _rescue(draft: Draft, original: _Original, cluster: str, purpose: str) -> None:
    """Keeps the user's work and says where it is. Removes a draft that has none."""
    if text := draft.changed_text():
        draft.keep(text)
        file = path_argument(draft.path)
        put = _put_command(original, "--stdin", cluster)
        print_message(f"your text is in {file}; {purpose}: {put} < {file}")
    elif text is None and draft.has_other_files():
        print_message(f"the editor has left files in {path_argument(draft.path.parent)}")
    else:
        draft.remove()


def _put_command(original: _Original, source: str, cluster: str) -> str:
    """Returns a put that fails if the key changes. It keeps the key's TTL, or restores it if the
    key has expired."""
    options = "" if original.ttl_s is None else f" --ttl {max(1, math.ceil(original.ttl_s))}s"
    options += f" --if-revision {original.revision}"
    return f"kvstore put {source} --keep-ttl{options}{cluster} -- {to_shell_word(original.key)}"
