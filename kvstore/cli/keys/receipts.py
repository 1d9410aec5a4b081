"""The options for consistency levels and receipts, and the printing of receipts.

A receipt says which node served a request, and from which state.
"""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import TYPE_CHECKING, Final

from kvstore.cli.options import Options, Output
from kvstore.cli.parser import Parser, duration
from kvstore.console.printing import print_message
from kvstore.errors import InvalidArgument

if TYPE_CHECKING:
    from kvstore import AsyncClient, Receipt
    from kvstore.client.consistency import Level


RECEIPTS_MAX: Final = 4096
"""The most receipts that a long scan keeps. This exceeds any cluster's partition count."""


def add_read_options(parser: Parser) -> None:
    """Adds --consistency, --max-staleness, --token and --receipt."""
    parser.option("--consistency LEVEL", "linearizable, session or stale. [default: linearizable]")
    text = "How old a stale answer may be: 5, 500ms, 2m."
    parser.option("--max-staleness TIME", text, duration(or_zero=True))
    parser.option("--token TOKEN", "The session token of a receipt: continue that session.")
    add_receipt_option(parser)


def consistency_level(args: Namespace) -> Level:
    """Returns the requested consistency level. Raises InvalidArgument."""
    level: str | None = args.consistency
    if args.max_staleness is not None:
        from kvstore import Stale  # noqa: PLC0415 - seldom

        if level not in (None, "stale"):
            raise InvalidArgument("--max-staleness is for --consistency stale only")
        return Stale(args.max_staleness)
    if level == "stale":
        raise InvalidArgument("--consistency stale needs --max-staleness TIME")
    if level is None:
        return "linearizable" if args.token is None else "session"
    return level


async def join_session(client: AsyncClient, args: Namespace) -> None:
    """Merges the session token of --token, if given, so that reads see what that session saw."""
    if args.token is not None:
        await client.merge_token(args.token)


def add_receipt_option(parser: Parser) -> None:
    """Adds --receipt, which prints which node served each request, and from which state."""
    parser.switch("--receipt", "Print which node answered, and from which state.")


class ReceiptCollector:
    """Collects a command's receipts (which node served a request, from which state), if asked."""

    def __init__(self, is_enabled: bool) -> None:
        self.collected: list[Receipt] | None = [] if is_enabled else None
        """Pass this as `receipts` to calls of the client, which append to it."""
        self._token = ""

    def run[T](
        self, options: Options, work: Callable[[AsyncClient], Awaitable[T]], *, in_json: bool = True
    ) -> T:
        """Runs `work` with a client, prints the receipts of its requests, and returns its result.

        A receipt says which node served a request, and from which state. If the output format
        is JSON and `in_json` is set, the caller includes the receipts in its own JSON result,
        so this method prints them only if `work` fails.
        """

        async def run_and_save_token(client: AsyncClient) -> T:
            try:
                return await work(client)
            finally:
                if self.collected is not None:
                    self._token = client.token()

        try:
            result = options.run(run_and_save_token)
        except BaseException:
            self.print_latest()
            raise
        if options.output is not Output.JSON or not in_json:
            self.print_latest()
        return result

    def as_json(self) -> dict[str, object]:
        """Returns the JSON field that --receipt adds: who served the requests, from which state."""
        if self.collected is None:
            return {}
        return {"receipt": self._to_record(self.collected[-1], True) if self.collected else None}

    def print_latest(self) -> None:
        """Prints which node last served each partition, and from which state (its last receipt).

        The final line also has the session token.
        """
        last = self._latest_per_partition()
        for each in last:
            items = self._to_record(each, each is last[-1]).items()
            print_message("receipt: " + ", ".join(f"{name} {value}" for name, value in items))

    def trim(self) -> None:
        """Bounds memory: once many requests are recorded, keeps only the last of each partition."""
        if self.collected is not None and len(self.collected) > RECEIPTS_MAX:
            self.collected[:] = self._latest_per_partition()

    def _latest_per_partition(self) -> list[Receipt]:
        last = {each.partition: each for each in self.collected or ()}
        return [last[partition] for partition in sorted(last)]

    def _to_record(self, receipt: Receipt, with_token: bool) -> dict[str, object]:
        fields = {n: v for n, v in asdict(receipt).items() if v is not None}
        token = {"token": self._token} if with_token else {}
        return {**fields, "level": receipt.level.value, **token}
