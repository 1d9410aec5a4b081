"""Backups in object storage, against SeaweedFS on this machine."""

import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import boto3
import pytest
from botocore.exceptions import BotoCoreError, ClientError

from kvstore import Client
from kvstore.datatools.archive import s3
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from tests.conftest import error_line
from tests.datatools.archive.conftest import await_mark, backing_up, listed, state_at
from tests.datatools.archive.test_users import check_that_users_are_followed, users_at
from tests.support.waiting import block_until

PROGRAMS = Path(__file__).parents[3] / "build" / "programs" / "bin"
WEED = shutil.which("weed") or shutil.which("weed", path=PROGRAMS)
KEY, SECRET = "tester", "only-for-tests"
RIGHTS = {KEY: ["Admin"], "team": [f"{each}:backups/team/*" for each in ("Read", "Write", "List")]}

pytestmark = [
    pytest.mark.process,
    pytest.mark.timeout(600),
    pytest.mark.skipif(WEED is None, reason="needs SeaweedFS: tests/install_programs.sh"),
]


class ObjectStore:
    """A SeaweedFS server, whose S3 port is a process of its own, so that it can fail alone."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._ports = iter(free_ports(HOST, 8))
        self._filer = ""
        self.port, self._grpc_port = next(self._ports), next(self._ports)
        self.processes: list[subprocess.Popen] = []

    def start(self) -> None:
        flags = []
        for part in ("master", "volume", "filer"):
            port, grpc_port = next(self._ports), next(self._ports)
            flags += [f"-{part}.port={port}", f"-{part}.port.grpc={grpc_port}"]
            self._filer = f"{HOST}:{port}.{grpc_port}"
        flags += [f"-ip={HOST}", f"-ip.bind={HOST}", "-master.telemetry=false", "-filer"]
        flags += ["-master.volumeSizeLimitMB=64", "-volume.max=50", "-volume.minFreeSpace=1MiB"]
        self._run("server", "-dir=.", "-filer.localSocket=filer.sock", *flags)
        users = [
            {"name": key, "credentials": [{"accessKey": key, "secretKey": SECRET}], "actions": may}
            for key, may in RIGHTS.items()
        ]
        (self._folder / "users.json").write_text(json.dumps({"identities": users}))
        self.start_s3()

    def start_s3(self) -> None:
        ports = f"-port={self.port}", f"-port.grpc={self._grpc_port}", "-port.iceberg=0"
        files = "-config=users.json", "-localSocket=s3.sock"
        self._run("s3", f"-filer={self._filer}", f"-ip.bind={HOST}", *ports, *files)
        block_until(self._is_listening)

    def kill_last(self) -> None:
        with self.processes.pop() as process:
            process.kill()

    def _is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, self.port)) == 0

    def _run(self, *words: str) -> None:
        with (self._folder / "log").open("ab") as log:
            command = [WEED, "-logtostderr", *words]
            self.processes.append(subprocess.Popen(command, cwd=self._folder, stderr=log))


@pytest.fixture(scope="module")
def server(tmp_path_factory) -> Iterator[ObjectStore]:
    """An object store with the bucket `backups`. boto3 gets no settings but those for it."""
    store = ObjectStore(tmp_path_factory.mktemp("seaweedfs"))
    settings = {
        "AWS_ENDPOINT_URL": f"http://{HOST}:{store.port}",
        "AWS_ACCESS_KEY_ID": KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "no_proxy": HOST,
    }

    def has_bucket() -> bool:
        client = boto3.Session().client("s3")
        with suppress(ClientError, BotoCoreError):
            client.create_bucket(Bucket="backups")
        with suppress(ClientError, BotoCoreError):
            return bool(client.put_object(Bucket="backups", Key="probe", Body=b"ready"))
        return False

    with pytest.MonkeyPatch.context() as patch:
        for name in [each for each in os.environ if each.startswith("AWS_")]:
            patch.delenv(name)
        for name, value in settings.items():
            patch.setenv(name, value)
        try:
            store.start()
            block_until(has_bucket)
            yield store
        finally:
            while store.processes:
                store.kill_last()


def test_a_backup_before_a_recovery_is_uploaded(command, server, source: Client, at_source):
    url = "s3://backups/survivors.backup"
    source.put("order/1", "paid")
    recover = ("recover", "--rolled-back", "--dry-run", "--backup", url, *at_source)
    done = command(*recover)
    assert done.code == 0, done.err
    assert command("restore", url, "--check").out.startswith(f"{url} is intact: 1 ".encode())
    assert "leave out --backup" in command(*recover).err


def test_a_backup_of_several_parts_is_uploaded_and_restored(
    command, server, source: Client, target, at_source, at_target
):
    url = "s3://backups/nightly/monday.backup"
    data = {b"%d" % number: os.urandom(500_000) for number in range(20)}
    source.put_many(data)
    assert command("backup", url, *at_source).code == 0
    assert f"{url} exists" in command("backup", url, *at_source).err
    restored = command("restore", url, "--verify", *at_target)
    assert restored.code == 0, restored.err
    assert dict(target.scan()) == data
    source.delete_range(start="")
    assert command("backup", url, "--force", *at_source).code == 0
    assert command("restore", url, "--check").out.startswith(f"{url} is intact: 0 ".encode())
    with s3.S3Store("s3://backups/nightly") as store, store.open("monday.backup") as file:
        body = file.read()[:-1]
    boto3.Session().client("s3").put_object(Bucket="backups", Key="cut.backup", Body=body)
    checked = command("restore", "s3://backups/cut.backup", "--check")
    assert (checked.code, "s3://backups/cut.backup ends at byte" in checked.err) == (1, True)


def test_mistakes_in_the_url_or_the_credentials_are_explained(command, server, monkeypatch):
    assert "has no backup" in error_line(command("restore", "s3://backups/absent", "--list"))
    assert "no bucket absent" in error_line(command("restore", "s3://absent/a"))
    assert "names no object" in command("backup", "s3://backups").err
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "mistyped")
    assert "access denied" in error_line(command("restore", "s3://backups/absent", "--list"))
    monkeypatch.delitem(sys.modules, s3.__name__)
    monkeypatch.setitem(sys.modules, "boto3", None)
    assert "pip install boto3" in error_line(command("restore", "s3://backups/absent"))


def test_a_continuous_backup_survives_an_outage_of_the_store_and_a_kill(
    command, server, source, target, at_source, at_target, tmp_path
):
    url, log = "s3://backups/shop", tmp_path / "log"
    with log.open("w") as stderr, backing_up(url, *at_source, stderr=stderr) as backup:
        source.put("before", "1")
        then = await_mark(url, source)
        second = command("backup", "--continuous", url, *at_source)
        assert "another kvstore backup writes" in second.err
        server.kill_last()
        source.put("during the outage", "1")
        block_until(lambda: "increment failed" in log.read_text())
        server.start_s3()
        await_mark(url, source)
        backup.kill()
    source.put("after the kill", "1")
    with backing_up(url, *at_source):
        await_mark(url, source)
    assert state_at(url, None, tmp_path / "state") == dict(source.scan())
    assert listed(command, url)[-1]["kind"] == "restorable"
    assert command("restore", url, "--at", then, *at_target).code == 0
    assert dict(target.scan()) == {b"before": b"1", b"tick": b""}


def test_the_rights_to_one_path_are_enough(command, server, at_source, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "team")
    with backing_up("s3://backups/team", *at_source):
        pass
    assert [each["kind"] for each in listed(command, "s3://backups/team")] == ["restorable"]
    assert "access denied" in error_line(command("restore", "s3://backups/shop", "--list"))


def test_old_objects_go(command, server, source, at_source, tmp_path):
    url = "s3://backups/short"
    with backing_up(url, "--keep=1s", *at_source), s3.S3Store(url) as store:
        block_until(lambda: list(store.files("users")))
        first = [next(store.files(each)).name for each in ("bases", "increments", "users")]
        assert command("user", "add", "bob", *at_source).code == 0
        block_until(lambda: source.increment("count") and not any(map(store.has, first)))
        await_mark(url, source)
    assert command("user", "remove", "bob", *at_source).code == 0
    assert users_at(url, None, tmp_path / "state") == (["bob"], True)
    assert state_at(url, None, tmp_path / "state") == dict(source.scan())


def test_a_continuous_backup_follows_the_users(command, server, source, at_source, tmp_path):
    url = "s3://backups/users"
    check_that_users_are_followed(command, url, source, at_source, tmp_path / "state")
