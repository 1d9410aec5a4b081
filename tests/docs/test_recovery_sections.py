"""The commands of disasters.md for a lost majority and a rollback do what it shows."""

import shutil
import signal
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from kvstore import Client
from kvstore.security.tls import Tls
from tests.docs.application import Application
from tests.docs.console import Operator
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

LOST = "A majority is lost for good"
LOCAL = "In a local cluster"
ROLLED_BACK = "All volumes were rolled back"
ONE_MOMENT = "Return to one moment"
REFILL = "Refill empty partitions"


def test_the_commands_recover_from_a_lost_majority_and_from_a_rollback(tmp_path: Path) -> None:
    with closing(Operator("operate/disasters.md", tmp_path)) as operator:
        operator.type(
            "kvstore serve --node-id n1 --listen 10.0.0.1:7001 --data-dir /var/lib/kvstore"
            " --initial-nodes n1=10.0.0.1:7001,n2=10.0.0.2:7001,n3=10.0.0.3:7001 --partitions 4"
        )
        operator.start_like("n1", "n2")
        operator.start_like("n1", "n3")
        operator.type("export KVSTORE_ENDPOINTS=10.0.0.1:7001")
        operator.type("until kvstore scrub; do sleep 0.2; done")  # n1 has all partitions
        operator.stop("n3", signal.SIGKILL)
        operator.type("kvstore put greeting hello")  # which therefore reaches n1
        application = Application(operator, "10.0.0.1:7001")
        application.work("kept")
        kept = application.state()
        operator.stop("n2", signal.SIGKILL)
        operator.type("until kvstore status | grep 'majority is missing'; do sleep 0.2; done")
        for _block in range(3):
            operator.follow(LOST)

        nodes = ("n1", "n4", "n5")
        for node in nodes:
            operator.stop(node, signal.SIGKILL)
        for node in nodes:
            shutil.copytree(tmp_path / node, tmp_path / "copies" / node)
            operator.restart(node)
        application.work("lost")
        lost_revision = int(operator.type("kvstore put greeting lost").split()[-1])
        for node in nodes:
            operator.stop(node, signal.SIGKILL)
        for node in nodes:
            shutil.rmtree(tmp_path / node)
            shutil.move(tmp_path / "copies" / node, tmp_path / node)
            operator.restart(node)
        operator.follow(ROLLED_BACK)

        assert operator.type("kvstore get greeting").strip() == "hello"
        assert int(operator.type("kvstore put greeting again").split()[-1]) > lost_revision
        assert application.state() == kept
        assert not {LOST, ROLLED_BACK} & operator.unread.keys()


def test_the_commands_replace_the_lost_nodes_of_a_local_cluster(tmp_path: Path) -> None:
    with closing(Operator("operate/disasters.md", tmp_path)) as operator:
        operator.type("export XDG_STATE_HOME=$PWD")
        try:
            operator.type("KVSTORE_ENDPOINTS=$(kvstore local up --base-port 0 --partitions 1)")
            operator.type("until kvstore scrub; do sleep 0.2; done")  # n1 has the partition
            operator.type("kvstore local kill n3")
            operator.type("kvstore put greeting hello")  # which therefore reaches n1
            operator.type("kvstore local kill n2 && rm -r kvstore/local/n[23]/data")
            operator.type("until kvstore status | grep 'majority is missing'; do sleep 0.2; done")
            operator.type("kvstore recover --lost n2,n3 --yes")

            operator.follow(LOCAL)

            operator.type("kvstore local kill n1")
            assert operator.type("kvstore get greeting").strip() == "hello"
        finally:
            operator.type("kvstore local down")


class ServiceOperator(Operator):
    """Also has the services of the examples: a continuous backup, and a program that logs in."""

    def type(self, command: str, *, exit_code: int = 0) -> str:
        words = command.split()
        if words[0] != "systemctl" or "kvstore-backup" not in words:
            return super().type(command, exit_code=exit_code)
        if words[1] == "stop":
            return self.stop_backup()
        self.type(
            "kvstore backup --continuous archive --token-file backup.token > backup.log 2>&1 &"
            " echo $! > backup.pid; until grep -s 'wrote a base' backup.log; do sleep 0.1; done"
        )
        with self.client(words[-1]) as kv:
            return str(kv.count())

    def stop_backup(self) -> str:
        return self.type("! test -f backup.pid || kill -KILL $(cat backup.pid); rm -f backup.pid")

    def client(self, user: str) -> Client:
        tls, token = Tls(self.folder / "certs/ca.pem"), self.folder / f"{user}.token"
        return Client(self._local("10.0.0.1:7001"), tls=tls, token=token, timeout_s=60)

    def lose(self, write: Callable[[Client], object], last_key: str) -> None:
        """Rolls the volume back to before `write`, which the continuous backup has recorded."""
        volume, copy = self.folder / "n1", self.folder / "copy"
        self.stop("n1")
        shutil.copytree(volume, copy)
        self.restart("n1")
        with self.client("ada") as kv:
            write(kv)
            value = kv.get(last_key).decode()
        history = f"kvstore history {last_key} --backup archive || true"
        block_until(lambda: f"\t{value}\n" in self.type(history), within_s=120)
        self.stop("n1", signal.SIGKILL)
        shutil.rmtree(volume)
        copy.rename(volume)

    def close(self) -> None:
        self.stop_backup()
        super().close()


def transfer(kv: Client) -> None:
    with kv.begin() as txn:
        txn.put("account/ann", "100")
        txn.put("account/bob", "1900")


def test_a_backup_restores_the_lost_writes_of_a_cluster_with_users(tmp_path: Path) -> None:
    with closing(ServiceOperator("operate/disasters.md", tmp_path)) as operator:
        operator.serve_securely("n1", "10.0.0.1:7001", "certs", partitions=4)
        operator.add_admin("n1", "10.0.0.1:7001", "certs")
        operator.type(
            "export KVSTORE_ENDPOINTS=10.0.0.1:7001 KVSTORE_TLS_CA=certs/ca.pem"
            " KVSTORE_TOKEN_FILE=ada.token TMPDIR=$PWD"
        )
        operator.type(
            'for user in bank backup; do echo "user add $user"; echo "user grant $user root";'
            " done | kvstore shell && kvstore user token backup > backup.token"
        )
        with operator.client("ada") as kv:
            kv.put_many({f"account/{name}": "1000" for name in ("ann", "bob", "cem")})
        operator.type("systemctl start kvstore-backup ada")

        operator.lose(transfer, "account/bob")
        operator.follow(ONE_MOMENT)
        with operator.client("bank") as kv:
            assert [value for _key, value in kv.scan()] == [b"100", b"1900", b"1000"]

        with operator.client("bank") as kv:
            kv.put_many({f"session/{number}": "valid" for number in range(20)})
            operator.type("kvstore backup nightly.backup")
            lost = [key for key in kv.scan_keys() if kv.locate(key).partition in (1, 3)]
            kv.delete_many(lost)
            operator.follow(REFILL)
            assert lost
            assert kv.count() == 23
