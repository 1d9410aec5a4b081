"""The course of a run: a year in three parts, the absences, and the final checks."""

import asyncio
import math
import time
from contextlib import AsyncExitStack
from pathlib import Path

from kvstore import AsyncClient
from tests.year import absences
from tests.year.census import Censuses
from tests.year.deployment import SERVICES, TIMEOUT_S, Deployment, kvstore, tls_flags, wait_until
from tests.year.renewal import alerts_of, renew_certificates
from tests.year.residents import LEDGER, Residents
from tests.year.run import Plan, Run

_NEVER_RESTARTED = ("n1", "n2", "standby", *SERVICES)


async def run_year(plan: Plan, folder: Path) -> None:
    """Raises AssertionError, or the error of a call, unless all goes well."""
    async with AsyncExitStack() as stack:
        deployment = Deployment(folder, plan.step_days, plan.keep_days)
        await deployment.start(stack)
        run = Run(plan, deployment, Residents(deployment))
        await run.residents.move_in(stack)
        for part in (
            a_year_passes,
            absences.a_client_wakes_up,
            absences.a_node_returns_after_a_month,
            absences.clients_retry_through_a_day_without_a_majority,
            absences.the_cluster_is_stopped_for_a_month,
            absences.the_cluster_idles,
            the_standby_and_the_backup_have_everything,
        ):
            await part(run)
            run.report(part.__name__.replace("_", " "))


async def a_year_passes(run: Run) -> None:
    """Nothing grows from one third to the next, and the certificates are renewed once."""
    plan, deployment = run.plan, run.deployment
    censuses = Censuses(deployment, run.logs, "year", _NEVER_RESTARTED)
    renewals = 0
    for third in range(3):
        scrubs = _scrubs(deployment)
        for step in range(plan.steps_per_third):
            if step == 1:
                await _change_nodes(run, third)
            await run.work(plan.rounds_per_step, plan.ballast_bytes)
            if alerts_of(deployment, "backup"):
                await renew_certificates(deployment)
                renewals += 1
                run.report("renewed the certificates")
            run.clock.jump(plan.step_days)
        await run.work(0)
        await wait_until(lambda before=scrubs: _scrubs(deployment) > before, "a scrub has run")
        censuses.take()
        run.report("took a census")
    await censuses.check(plan.growth_min)
    assert renewals == 1
    await run.residents.kv.scrub(timeout_s=TIMEOUT_S)
    records = censuses.read()[-1]["n1"]["rows FENCES"]
    assert deployment.metrics("n1")["kvstore_lock_records"] == records


def _scrubs(deployment: Deployment) -> float:
    return deployment.metrics("n1")["kvstore_scrubs_total"]


async def _change_nodes(run: Run, third: int) -> None:
    cluster = run.deployment.cluster
    await asyncio.to_thread(cluster.kill if third % 2 else cluster.stop, "n3")
    await asyncio.to_thread(cluster.start, "n3")
    if third < run.plan.joins:
        visitor = await asyncio.to_thread(cluster.add, f"visitor{third}")
        await run.work(1)
        if third % 2:
            await absences.a_dead_node_is_replaced(run, visitor)
        await asyncio.to_thread(cluster.remove, visitor)


async def the_standby_and_the_backup_have_everything(run: Run) -> None:
    """The standby equals the cluster. Then each day of `--keep` is restored into it."""
    deployment, standby = run.deployment, run.deployment.standby
    ledgers = {}
    for day in range(run.plan.keep_days + 1):
        if day:
            run.clock.jump(0.99)
        await run.work(0)
        moment_s = math.ceil(time.time())
        await run.wait_for_copies(time.monotonic() + moment_s - time.time())
        ledgers[moment_s] = dict(run.residents.ledger)
    source = f"--endpoints={deployment.cluster.endpoints}"
    await kvstore("mirror", "--verify", f"--wait={TIMEOUT_S}", source, *deployment.mirror_flags())
    deployment.stop_service("mirror")
    target = [f"--endpoints={standby.endpoints}", f"--timeout={TIMEOUT_S}", *tls_flags(standby.tls)]
    await kvstore("promote", *target)
    async with AsyncClient(standby.endpoints, tls=standby.tls, timeout_s=TIMEOUT_S) as kv:
        for moment_s, ledger in ledgers.items():
            at = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(moment_s))
            await kvstore("restore", deployment.archive, "--at", at, "--replace", "--yes", *target)
            assert {key: value async for key, value in kv.scan(prefix=LEDGER)} == ledger, at
