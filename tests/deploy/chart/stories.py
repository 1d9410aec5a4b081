"""Stories of a release, by the manual's steps. They run locally, and in a real Kubernetes."""

import re
from collections.abc import Sequence

import pytest

from tests.deploy.chart.operating import Operator
from tests.deploy.chart.rendering import CommandFailed
from tests.deploy.chart.shell import CHART_README, commands_under

GATEWAYS = ("redis", "http")
SERVICES = {
    "partitions": 4,
    "redis.enabled": True,
    "http.enabled": True,
    "backup.enabled": True,
    "backup.claimName": "nightly",
    "continuousBackup.enabled": True,
    "continuousBackup.claimName": "backups",
}
USERS = {
    "auth.roles": {
        "app": {"read": [""], "write": ["test/", "redis/"]},
        "root": {"read": [""], "write": [""], "admin": True},
    },
    "auth.users": {"shop": ["app"], "root": ["root"]},
}
TOKEN_SECRETS = ("backup.tokenSecretName", "continuousBackup.tokenSecretName")

LOSE_ALL_VOLUMES = """kubectl delete pvc data-kvstore-{0,1,2} --wait=false
    kubectl delete pod kvstore-{0,1,2}"""


def get_tls_and_users_while_serving(operator: Operator) -> None:
    for claim in ("nightly", "backups"):
        operator.release.create_claim(claim)
    operator.install(SERVICES)
    operator.write(gateways=GATEWAYS)
    operator.take_step(1)
    operator.take_step(2)
    operator.write(gateways=GATEWAYS, is_encrypted=True)
    operator.take_step(3)
    operator.take_step(4, {"auth.roles.app": USERS["auth.roles"]["app"]})
    token = operator.kvstore("user", "token", "shop").strip()
    operator.write(gateways=GATEWAYS, is_encrypted=True, token=token)
    del operator.values["settings"]["auth"]
    assert "WARNING" not in operator.take_step(5)

    operator.check_writes()
    operator.await_backup()
    operator.back_up_now()


def refuse_callers_without_a_token(operator: Operator) -> None:
    operator.stop_writing()
    outcomes = operator.try_writes(gateways=GATEWAYS, is_encrypted=True)
    assert [line for line in outcomes if not re.search("Unauthenticated|NOAUTH|401", line)] == []


def drop_users_and_tls_while_serving(operator: Operator) -> None:
    """Continues `get_tls_and_users_while_serving`."""
    assert "still require logins" in operator.upgrade({"auth.enabled": False})
    assert "WARNING" not in operator.take_step(6)
    operator.write(gateways=GATEWAYS)
    operator.take_step(7)
    operator.take_step(8)

    operator.check_writes()
    assert "security:" not in operator.kvstore("status")
    operator.await_backup()


def lose_a_majority_and_recover(operator: Operator) -> None:
    """Continues any story that leaves three running nodes without logins."""
    operator.stop_writing()
    operator.shell(LOSE_ALL_VOLUMES.replace("{0,1,2}", "{1,2}"))
    operator.follow("A lost majority")
    operator.upgrade()
    operator.write()


def lose_a_majority_with_logins_and_restore(operator: Operator) -> None:
    """Continues `get_tls_and_users_while_serving`."""
    operator.stop_writing()
    operator.await_backup()
    operator.shell(LOSE_ALL_VOLUMES.replace("{0,1,2}", "{1,2}"))
    first, recover = operator.steps_under("A lost majority")
    ((back_up, _on_stderr),), replace_tokens = operator.steps_under("With logins")
    operator.take(first[:1])
    operator.shell(back_up)
    operator.shell("kubectl exec kvstore-0 -- kvstore restore --check /tmp/survivors.backup")
    operator.take([*recover, *replace_tokens])

    define_restore = commands_under(CHART_README, "Restoring")[-1].partition("\nrestore --set")[0]
    (((restore, output), start_services),) = operator.steps_under("Bring back the lost writes")
    operator.take([(f"{define_restore}\n{restore}", output), start_services])

    token = operator.shell("kubectl get secret shop-token -o 'jsonpath={.data.token}' | base64 -d")
    operator.write(gateways=GATEWAYS, is_encrypted=True, token=token)
    operator.await_backup()


def lose_all_volumes_and_restore(operator: Operator) -> None:
    for claim in ("nightly", "backups"):
        operator.release.create_claim(claim)
    operator.create_tls_secret()
    secured = {"tls.secretName": "kvstore-tls", "auth.enabled": True, **USERS}
    notes = operator.install(SERVICES | secured | dict.fromkeys(TOKEN_SECRETS, "root-token"))
    operator.follow_warning(notes, "the continuous backup waits", user="root")
    token = operator.create_token("shop")
    operator.write(gateways=GATEWAYS, is_encrypted=True, token=token)
    refuse_callers_without_a_token(operator)
    operator.await_backup()

    operator.shell(LOSE_ALL_VOLUMES)
    stop_services, _empty_again, restore = commands_under(CHART_README, "Restoring")
    assert "while `restoring` is true" in operator.shell(stop_services)
    with pytest.raises(CommandFailed, match="token"):
        operator.lost_keys(token)
    assert "; read back, contents " in operator.shell(restore)
    assert not operator.lost_keys(token)
    assert "WARNING" not in operator.upgrade({"continuousBackup.directory": "second"})

    operator.write(gateways=GATEWAYS, is_encrypted=True, token=token)
    operator.await_backup()
    operator.back_up_now()


def restore_after_a_program_has_written_to_the_empty_cluster(
    operator: Operator, gateways: Sequence[str]
) -> None:
    """Without logins, nothing keeps a program from the cluster that the empty pods create."""
    operator.release.create_claim("backups")
    archive = {"continuousBackup.enabled": True, "continuousBackup.claimName": "backups"}
    operator.install({"partitions": 4, **archive} | {f"{each}.enabled": True for each in gateways})
    operator.write(gateways=gateways)
    operator.stop_writing()
    operator.await_backup()

    operator.shell(LOSE_ALL_VOLUMES)
    operator.await_a_write(gateways)
    stop_services, empty_again, restore = commands_under(CHART_README, "Restoring")
    restore = restore.replace(" --set restore.tokenSecretName=root-token", "")
    operator.shell(stop_services)
    with pytest.raises(CommandFailed, match=r"not empty(?s:.*)the restore has failed"):
        operator.shell(f"set +e +o pipefail\n{restore}")  # as in a user's shell
    assert "; read back, contents " in operator.shell(stop_services + empty_again + restore)
    assert not operator.lost_keys()
    assert "trial" not in operator.kvstore("scan")

    operator.upgrade({"continuousBackup.directory": "second"})
    operator.write(gateways=gateways)
    operator.await_backup()
