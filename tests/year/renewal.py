"""An operator who renews the certificates when the alert fires, as the manual says."""

import time
from functools import partial
from pathlib import Path

from kvstore import AsyncClient
from kvstore.security.expiry import METRIC
from tests.year.clock import DAY_S
from tests.year.deployment import (
    NODES,
    PROCESSES,
    TIMEOUT_S,
    USERS,
    Deployment,
    kvstore,
    wait_until,
)

_EXPECTED = {
    "n1": {"node", "user app", "user backup", "user mirror"},
    "standby": {"node", "user admin"},
    "redis": {"listen"},
    "http": {"listen"},
    "backup": {"client"},
    "mirror": {"client", "target"},
}
"""The certificates that each process must report as expiring, at least."""


def alerts_of(deployment: Deployment, name: str) -> set[str]:
    """Returns the certificates of a process that expire within 30 days."""
    return {
        series.split('"')[1]
        for series, at_s in deployment.metrics(name).items()
        if series.startswith(METRIC) and at_s - time.time() < 30 * DAY_S
    }


def have_alerts_ended(deployment: Deployment) -> bool:
    """Returns whether no process reports a certificate that expires soon."""
    return not any(alerts_of(deployment, name) for name in PROCESSES)


def _has_warned(log: Path, times: int) -> bool:
    return log.read_text().count(": replace it") >= times


async def renew_certificates(deployment: Deployment) -> None:
    """Checks that every certificate is warned of, and replaces them all."""
    for name, certificates in _EXPECTED.items():
        assert alerts_of(deployment, name) >= certificates, name
        has_warned = partial(_has_warned, deployment.log_of(name), len(certificates))
        await wait_until(has_warned, f"{name} has logged its warnings")
    nodes = ",".join((*NODES, "web"))
    await kvstore("certs", "create", deployment.certs, "--nodes", nodes, "--users", ",".join(USERS))
    standby = deployment.standby
    await kvstore("certs", "create", standby.tls.ca.parent, "--nodes=n1", "--users=admin")
    clients = [deployment.client(user) for user in USERS]
    clients.append(AsyncClient(standby.endpoints, tls=standby.tls, timeout_s=TIMEOUT_S))
    for client in clients:
        async with client:
            await client.status()
    await wait_until(lambda: have_alerts_ended(deployment), "the alerts have ended")
