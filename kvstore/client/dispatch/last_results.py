"""Releases the large results that partitions keep for a client that is being closed.

A partition keeps a result, with any values in it, until a later command of the same session
acknowledges the result (docs/internals/protocols.md). After the last write, that takes one more
command.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop
from typing import Final

from kvstore.client.dispatch.sections import WriteSection
from kvstore.client.dispatch.write_queue import WriteSession
from kvstore.codec.command import OperationKind
from kvstore.codec.transaction import (
    Comparison,
    Operations,
    PartitionTransaction,
    Relation,
    Subject,
    encode_transaction,
    number_operand,
)

RELEASE_TIMEOUT_S: Final = 1.0
"""The timeout for releasing results. If that fails, the leader drops them minutes later."""


def releasing_write(session: WriteSession, loop: AbstractEventLoop) -> WriteSection | None:
    """Returns a no-op write that lets the partition free a large result kept for `session`.

    The write is ready to send. Returns None if there is no such result, or if the session still has
    unfinished writes.
    """
    if session.large_result is None or session.open:
        return None
    _, key = session.large_result
    comparison = Comparison(key, Subject.VERSION, Relation.EQUAL, number_operand(0))
    section = WriteSection()
    section.keys.append(key)
    section.codes.append(OperationKind.TRANSACTION)
    section.arguments.append(
        encode_transaction(PartitionTransaction([comparison], Operations(), Operations()))
    )
    section.deadlines.append(loop.time() + RELEASE_TIMEOUT_S)
    section.futures.append(loop.create_future())
    session.seal(section, 0)
    section.doubt_reason = (
        "the client is closing"  # only a section in doubt never changes its session
    )
    return section
