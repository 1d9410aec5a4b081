"""Runs `kvstore backup --continuous` as a service."""

from argparse import Namespace
from functools import partial

from kvstore import AsyncClient
from kvstore.cli.backups.backup_jobs import write_backup
from kvstore.cli.options import Options
from kvstore.cli.service import as_service
from kvstore.console.printing import print_message
from kvstore.datatools.archive.locations import open_store
from kvstore.datatools.archive.recorder import Recorder, Schedule


def back_up_continuously(options: Options, args: Namespace, schedule: Schedule) -> None:
    """Backs up until SIGTERM or Ctrl-C."""

    async def serve(client: AsyncClient) -> None:
        with open_store(args.file) as store:
            write_base = partial(write_backup, with_clocks=True)
            recorder = Recorder(client, store, schedule, write_base, print_message)
            async with as_service(args.metrics_listen, recorder.metrics, {"client": options.tls}):
                await recorder.run()

    options.run_bulk(serve)
