"""Every public call on keys is made under faults, by a workload whose history is judged."""

import inspect
import sys

import pytest

from kvstore import AsyncClient, AsyncTransaction
from kvstore.client.async_admin import AsyncAdmin
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.proof.simulation.faults import PROFILES
from kvstore.proof.simulation.runtime.channel import SimulatedChannel
from tests.simulation import seeds

pytestmark = pytest.mark.timeout(900)

NOT_JUDGED = {
    "they send no request": {
        "AsyncTransaction.using",
        *(
            f"AsyncClient.{name}"
            for name in ("from_url", "from_env", "encode", "decode", "index_of")
        ),
        *(
            f"{kind}.{name}"
            for kind in ("AsyncClient", "AsyncTransaction")
            for name in ("prefixed", "with_codec")
        ),
    },
    "they have no result, and change no key": {
        "AsyncClient.aclose",
        "AsyncClient.unpin",
        "AsyncTransaction.wait_until_applied",
    },
    "it reads as a count does; tests/simulation/listings/test_sizes.py checks its sums": {
        "AsyncClient.sizes"
    },
    "it reads as a scan does; tests/simulation/listings/test_locks.py checks its results": {
        "AsyncClient.locks"
    },
    "the simulator has no endless streams; tests/service/kv/test_plain_watch.py checks it": {
        "KV.Watch"
    },
}
"""The calls that no judged run needs to make, by reason."""
NOT_ON_KEYS = vars(AsyncAdmin).keys() - {"backup"}
METHODS = {
    f"{kind.__name__}.{name}": (kind, name)
    for kind in (AsyncClient, AsyncTransaction)
    for name in dir(kind)
    if not name.startswith("_") and name not in NOT_ON_KEYS
}
CALLS = METHODS.keys() | {f"KV.{x.name}" for x in kv_pb2.DESCRIPTOR.services_by_name["KV"].methods}
EXEMPT = set().union(*NOT_JUDGED.values())


@pytest.fixture
def made(monkeypatch):
    """Collects the methods that a workload has called with success, and the answered RPCs."""
    names = set()

    async def note_after(pending, name):
        result = await pending
        names.add(name)
        return result

    def noting(method, name):
        def call(*arguments, **options):
            result = method(*arguments, **options)
            if sys._getframe(1).f_globals["__name__"].startswith("kvstore.proof.workloads"):
                if inspect.iscoroutine(result):
                    return note_after(result, name)
                names.add(name)
            return result

        return call

    for name in METHODS.keys() - EXEMPT:
        monkeypatch.setattr(*METHODS[name], noting(getattr(*METHODS[name]), name))
    call_path = SimulatedChannel.call_path

    def note_rpc(channel, path, *arguments, **options):
        name = path.removeprefix("/kvstore.v1.").replace("/", ".")
        return note_after(call_path(channel, path, *arguments, **options), name)

    monkeypatch.setattr(SimulatedChannel, "call_path", note_rpc)
    return names


def test_each_exempt_call_exists():
    assert EXEMPT <= CALLS


def test_every_call_on_keys_is_made_in_a_judged_run_with_faults(made):
    missing = CALLS - EXEMPT
    elections = {"AsyncClient.campaign", "AsyncClient.register"}
    for profile, wanted in (("coordination", elections), ("mixed", CALLS)):
        for report in seeds.reports(PROFILES[profile], lambda run: run.config.nodes <= 3, tuple):
            assert report.failure is None, f"{profile}, seed {report.seed}: {report.failure.detail}"
            if report.faults and not report.undecided:
                missing -= made & wanted
            made.clear()
            if not missing & wanted:
                break
    assert not missing, "add these calls to the mixed workload, or to NOT_JUDGED"
