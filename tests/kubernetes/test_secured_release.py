"""A release with TLS, users, backups, a standby and the Redis gateway, while a user writes."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.security import certificates
from tests.kubernetes.namespace import NO_LOGINS, WAIT, Namespace, temporary_namespace, until
from tests.kubernetes.writer import Plan

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(1200)]

ARCHIVE = "app.kubernetes.io/component=continuous-backup"
AUTH = {
    "enabled": True,
    "roles": {
        "app": {"read": ["test/", "redis/"], "write": ["test/", "redis/"]},
        "reader": {"read": [""]},
        "root": {"read": [""], "write": [""], "admin": True},
    },
    "users": {"shop": ["app"], "backup": ["reader"], "operator": ["root"]},
}


def issue_certificate(namespace: Namespace, folder: Path) -> None:
    certificates.create_certificates(folder, ["kvstore-0"])
    files = {"ca.crt": "ca.pem", "tls.crt": "kvstore-0.pem", "tls.key": "kvstore-0.key"}
    content = {key: (folder / name).read_text() for key, name in files.items()}
    namespace.apply("Secret", "kvstore-tls", stringData=content)


@pytest.fixture(scope="module")
def certs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("certs")


@pytest.fixture(scope="module")
def release(certs: Path) -> Iterator[Namespace]:
    with temporary_namespace() as namespace:
        issue_certificate(namespace, certs)
        namespace.helm("install", partitions=4, tls={"secretName": "kvstore-tls"}, auth=AUTH)
        namespace.wait_for_rollout()
        token = namespace.kvstore("user", "token", "shop").strip()
        namespace.start_writes(Plan(is_encrypted=True, token=token))
        for user in ("backup", "operator"):
            token = namespace.kvstore("user", "token", user).strip()
            namespace.apply("Secret", f"{user}-token", stringData={"token": token})
        yield namespace


def test_only_a_caller_with_a_token_and_a_role_is_served(release: Namespace) -> None:
    release.check_writes()
    get = ("kvstore", "get", "test/key")
    with pytest.raises(RuntimeError, match="present a token"):
        release.kubectl("exec", "writer", "--", "env", "-u", "KVSTORE_TOKEN", *get)
    with pytest.raises(RuntimeError, match="no write permission for this key"):
        release.kvstore("put", "other", "value", pod="writer")


def test_a_renewed_secret_needs_no_restart(release: Namespace, certs: Path) -> None:
    issue_certificate(release, certs)
    # Changing a pod makes the kubelet refresh its volumes now, instead of within a minute or two.
    release.kubectl("annotate", "pods", *release.pods(), "renewed=true")
    for pod in release.pods():
        until(
            lambda pod=pod: "new certificates are in use" in release.kubectl("logs", pod),
            f"{pod} uses the new certificate",
        )
    release.replace_pod("kvstore-1")  # its peers and the writer have to connect again
    release.check_writes()


def test_the_pod_that_the_certificate_names_recovers_from_a_deleted_volume(
    release: Namespace,
) -> None:
    release.kubectl("delete", "pvc", "data-kvstore-0", "--wait=false")
    release.replace_pod("kvstore-0")
    release.check_writes()


def test_scaling_works_with_the_shared_certificate(release: Namespace) -> None:
    release.helm("upgrade", replicaCount=4)
    release.wait_for_rollout()
    until(lambda: "kvstore-3 " in release.kvstore("nodes"), "kvstore-3 has joined")
    release.helm("upgrade", replicaCount=3)
    until(lambda: "kvstore-3 " not in release.kvstore("nodes"), "kvstore-3 is removed")
    release.check_writes()


def test_the_redis_gateway_requires_a_token(release: Namespace) -> None:
    release.helm("upgrade", redis={"enabled": True, "replicaCount": 1})
    token = release.kvstore("user", "token", "shop").strip()
    refused, *accepted = release.redis("SET city Bremen", f"AUTH {token}", "SET city Bremen")
    assert refused.startswith("-NOAUTH")
    assert accepted == ["+OK", "+OK"]


def test_the_cron_job_makes_backups_that_restore_and_deletes_old_ones(release: Namespace) -> None:
    release.create_claim("backups")
    backup = {"enabled": True, "claimName": "backups", "tokenSecretName": "backup-token"}
    release.helm("upgrade", backup={**backup, "keep": 1})
    release.kvstore("put", "test/nightly/key", "kept", pod="writer")
    for job in ("first", "second"):
        release.kubectl("create", "job", job, "--from=cronjob/kvstore-backup")
        release.kubectl("wait", "--for=condition=Complete", f"job/{job}", WAIT)
    assert release.kubectl("logs", "job/first").count("removed 'kvstore_") == 0
    assert release.kubectl("logs", "job/second").count("removed 'kvstore_") == 1

    (name,) = re.findall(r"wrote (kvstore_\w+\.backup)", release.kubectl("logs", "job/second"))
    release.kvstore("put", "test/nightly/key", "overwritten", pod="writer")
    release.restore("backups", name, "--prefix=test/nightly/", "--replace", "--yes")
    assert release.kvstore("get", "test/nightly/key", pod="writer").strip() == "kept"


def test_a_continuous_backup_restores_what_was_written_while_it_ran(release: Namespace) -> None:
    release.create_claim("archive")
    archive = {"enabled": True, "claimName": "archive", "tokenSecretName": "backup-token"}
    release.helm("upgrade", continuousBackup=archive)
    listing = ("exec", "deployment/kvstore-archive", "--", "kvstore", "restore", "--list")

    def times() -> str:
        return release.kubectl(*listing, "/backups/kvstore")

    until(times, "the first backup is complete")
    release.kvstore("put", "test/archived/key", "kept", pod="writer")
    for _ in range(2):  # the first increment may have begun before the write
        before = times()
        until(lambda before=before: times() != before, "the backup goes on")
    release.helm("upgrade", continuousBackup={"enabled": False})
    release.kubectl("wait", "--for=delete", "pod", "-l", ARCHIVE, WAIT)

    release.kvstore("delete", "test/archived/key", pod="writer")
    release.restore("archive", "kvstore", "--prefix=test/archived/", "--replace", "--yes")
    assert release.kvstore("get", "test/archived/key", pod="writer").strip() == "kept"
    release.check_writes()


def test_a_standby_follows_until_it_is_promoted(release: Namespace, certs: Path) -> None:
    source = {
        "endpoints": f"kvstore.{release.name}:7001",
        "tlsSecretName": "source",
        "tokenSecretName": "source",
    }
    token = release.kvstore("user", "token", "backup").strip()
    with temporary_namespace() as standby:
        ca = (certs / "ca.pem").read_text()
        standby.apply("Secret", "source", stringData={"ca.crt": ca, "token": token})
        mirror = {"enabled": True, "source": source}
        standby.helm(
            "install", replicaCount=1, founders=1, partitions=2, mirror=mirror, settings=NO_LOGINS
        )
        for value in ("copied", "followed"):
            release.kvstore("put", "test/mirrored", value, pod="writer")
            until(
                lambda value=value: standby.kvstore("get", "test/mirrored").strip() == value,
                f"the standby has {value} the key",
            )
        standby.kvstore("promote")
        until(
            lambda: "delete this pod" in standby.kubectl("logs", "deployment/kvstore-mirror"),
            "the restarted mirror stays stopped",
        )
        standby.kvstore("put", "test/mirrored", "promoted")
    release.check_writes()
