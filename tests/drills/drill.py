"""What every drill has: an application on a main site, a continuous backup, and a standby."""

import json
import math
import shlex
import signal
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from random import Random

from kvstore import Client
from kvstore.cluster.errors import LEFT_BEHIND, OUTDATED_COPY
from tests.drills.application import Application, Connection
from tests.drills.bank import TOTAL, Bank
from tests.drills.commands import TIMEOUT_S, Job, Shell
from tests.drills.ledger import require_equal, require_one_of
from tests.drills.site import Site
from tests.support.waiting import block_until

_ROLES = {
    "app": "--read-all --write-all",
    "backup": "--read-all --admin",
    "mirror": "--read-all --write-all --admin",
}
_MAY_RESTART = 3
"""The exit code after which a supervisor starts a service again."""


@dataclass(slots=True)
class Covered:
    """A span of time for which the ledger knows the states. `archive` has the first of them."""

    archive: str
    start_s: float
    end_s: float = math.inf


class Drill:
    """The sites and services of one drill. Call `set_up`, and finally `close`."""

    def __init__(self, folder: Path, seed: int) -> None:
        self.seed = seed
        self.random = Random(seed)
        self.shell = Shell(folder)
        self.app = Application(Random(f"application {seed}"))
        self.bank = Bank(self.shell, Random(f"bank {seed}"))
        self.ledger = self.app.ledger
        self.archive = "archive"
        self.backup: Job | None = None
        self.mirror: Job | None = None
        self.main: Site
        self.standby: Site
        self.keeps_sum = True
        """False after a repair that may leave transactions applied in part."""
        self._excused: dict[Path, int] = {}
        """The length of each log in which a node was right to report outdated data."""
        self._covered: list[Covered] = []
        self._numbers = count()
        self._closing = ExitStack()

    def close(self) -> None:
        with self._closing, closing(self.shell):
            self.app.stop()

    def new_site(self, nodes: int = 1, partitions: int | None = None) -> Site:
        folder = self.shell.folder / f"site{next(self._numbers)}"
        site = Site(folder, nodes, partitions or self.random.randint(1, 3))
        self._closing.callback(site.cluster.kill_all)
        site.cluster.up()
        return site

    def set_up(self, nodes: int) -> None:
        """Follows "Set up a standby" and "Back up continuously", and starts the application."""
        self.main, self.standby, run = self.new_site(nodes, 4), self.new_site(), self.shell.run
        for line in ("user add ada", "user grant ada admin"):
            run(f"{line} {self.main.as_node}", token_file="")
        token = run(f"user token ada {self.main.as_node}", token_file="").out
        (self.shell.folder / "ada.token").write_text(token)
        for user, rights in _ROLES.items():
            for line in (
                f"role set {user} {rights}",
                f"user add {user}",
                f"user grant {user} {user}",
            ):
                run(f"{line} {self.main.flags}")
        self.issue_tokens()
        (self.shell.folder / "standby.token").write_text(self._token("mirror"))
        self.copy_users(self.main, self.standby)
        self.start_backup(self.main)
        self.start_mirror()
        self.start_application(self.main)
        self.app.fill()
        self.bank.open(self.main)

    def issue_tokens(self) -> None:
        for user in _ROLES:
            token = self.shell.run(f"user token {user} {self.main.flags}").out
            (self.shell.folder / f"{user}.token").write_text(token)

    def _token(self, user: str) -> str:
        return (self.shell.folder / f"{user}.token").read_text().strip()

    def copy_users(self, source: Site, target: Site) -> None:
        self.shell.run(f"backup users.backup --force {source.flags}")
        self.shell.run(f"restore users.backup --users-only {target.as_node}", token_file="")

    def start_application(self, site: Site) -> None:
        self.app.start(Connection(self.shell, site, "app.token"))

    def start_backup(self, site: Site, *, in_new_directory: bool = False) -> None:
        self.stop_backup()
        if in_new_directory:
            self.archive = f"archive{next(self._numbers)}"
        login = f"{site.flags} --token-file backup.token"
        line = f"backup --continuous {self.archive} {login}"
        self.backup = self.shell.start(line)

    def stop_backup(self) -> None:
        if self.backup is not None:
            self.backup.stop()
            self.backup = None

    @property
    def _mirror_line(self) -> str:
        tokens = "--token-file mirror.token --to-token-file standby.token"
        return f"mirror {tokens} {self.main.flags} {self.standby.as_target}"

    def start_mirror(self, *, overwrite: bool = False, yes: bool = False) -> None:
        self.stop_mirror()
        self.mirror = self.shell.start(
            self._mirror_line + " --overwrite" * overwrite + " --yes" * yes
        )

    def stop_mirror(self) -> None:
        if self.mirror is not None:
            self.mirror.stop()
            self.mirror = None

    def verify_mirror(self) -> None:
        self.shell.run(f"{self._mirror_line} --verify --wait {TIMEOUT_S // 2}")

    def interrupt(self, line: str) -> Job | None:
        """In half of the calls, starts a command and interrupts it, unless it is too quick."""
        delay_s = self.random.uniform(0.02, 0.4)
        signum = self.random.choice((signal.SIGKILL, signal.SIGTERM))
        if self.random.random() < 0.5:
            return None
        job = self.shell.start(line)
        job.has_ended(delay_s)
        job.stop(signum)
        return job

    def change_users(self, site: Site) -> None:
        """Replaces the application's guest user."""
        for guest in self.ledger.users:
            began_s = time.time()
            self.shell.run(f"user remove {guest} {site.flags}")
            self.ledger.record_users(began_s, self.ledger.users - {guest})
        began_s, guest = time.time(), f"guest{next(self._numbers)}x"
        self.shell.run(f"user add {guest} {site.flags}")
        self.ledger.record_users(began_s, frozenset({guest}))

    def await_copies(self) -> None:
        """Waits until the backup and the mirror, where they run, have all writes so far."""
        beat = f"beat{next(self._numbers)}x"
        self.app.kv.put("beat", beat)
        if self.mirror is not None:
            with self.client(self.standby, "standby") as kv:
                self._await(lambda: kv.get("beat") == beat.encode(), "the standby is current")
            self._await(self._standby_has_users, "the standby has the users, and no removed one")
        if self.backup is not None:
            self._await(lambda: "wrote a base" in self.backup.output or self._has_base(), "a base")
            self._await(lambda: self._has_recorded(beat), "the backup is current")
            self._await(self._has_recorded_users, "the backup has the users")
            self.end_coverage()
            self._covered.append(Covered(self.archive, time.time()))

    def client(self, site: Site, user: str) -> Client:
        return Client(site.endpoints, tls=site.tls, token=self._token(user), timeout_s=TIMEOUT_S)

    def _standby_has_users(self) -> bool:
        return self.standby.guests(self.shell) == self.ledger.users

    def await_end_of_sessions(self) -> None:
        """Waits until the TTLs of the short sessions have passed, in any backup too."""
        block_until(lambda: time.time() > self.app.flashes_end_s + 1)

    def ended_sessions(self, site: Site) -> set[bytes]:
        """Returns the short sessions that `site` still has."""
        with self.client(site, "ada") as kv:
            return set(kv.scan_keys(prefix="flash/"))

    def excuse_outdated_nodes(self) -> None:
        """Notes that the reports of outdated data so far were right."""
        self._excused = {log: log.stat().st_size for log in self._logs()}

    def _logs(self) -> list[Path]:
        return [*self.shell.folder.glob("site*/n*/*.log")]

    def _has_base(self) -> bool:
        return any((self.shell.folder / self.archive).glob("bases/*.backup"))

    def _has_recorded(self, beat: str) -> bool:
        line = f"history beat --limit 1 --backup {self.archive}"
        words = f"{line} {self._flags_of_backup()}"
        return beat in self.shell.start(words).wait().out

    def _flags_of_backup(self) -> str:
        assert self.backup is not None
        return shlex.join(shlex.split(self.backup.line)[3:])

    def _has_recorded_users(self) -> bool:
        files = sorted((self.shell.folder / self.archive).glob("users/*.users"))
        return bool(files) and all(
            guest.encode() in files[-1].read_bytes() for guest in self.ledger.users
        )

    def _await(self, condition: Callable[[], object], what: str) -> None:
        def holds() -> object:
            self.backup, self.mirror = self._supervised(self.backup), self._supervised(self.mirror)
            return condition()

        block_until(holds, what, within_s=TIMEOUT_S)

    def _supervised(self, service: Job | None) -> Job | None:
        if service is None or not service.has_ended():
            return service
        assert service.code == _MAY_RESTART, service
        return self.shell.start(service.line)

    def end_coverage(self) -> None:
        """Notes that the cluster is about to have states that the application has not written."""
        if self._covered:
            self._covered[-1].end_s = min(self._covered[-1].end_s, time.time())

    def finish(self) -> None:
        """Requires that the main site has the ledger's state, and is protected again."""
        assert self.backup is not None
        assert self.mirror is not None
        self.change_users(self.main)
        self.app.work(10)
        self.await_copies()
        self.verify_mirror()
        self.start_application(self.main)
        require_equal(self.app.read(), self.ledger.state, "at the end")
        assert self.main.guests(self.shell) == self.ledger.users
        for site in (self.main, self.standby):
            assert self.bank.total(site, "ada") == TOTAL or not self.keeps_sum
            self._await(lambda site=site: not self.ended_sessions(site), "the sessions have ended")
        self.app.stop()
        # On a fast host, all of the above takes less than one interval of the backup.
        self._await(lambda: self._listed_spans(self._covered[-1]), "the backup offers a time")
        self.stop_mirror()
        self.stop_backup()
        self.end_coverage()
        self.main.cluster.kill_all()
        self.standby.cluster.kill_all()
        self._restore_a_listed_time()
        assert self._logs()
        for log in self._logs():
            text = log.read_bytes()[self._excused.get(log, 0) :].decode()
            assert OUTDATED_COPY not in text, log
            assert LEFT_BEHIND not in text, log

    def _listed_spans(self, covered: Covered) -> list[tuple[float, float]]:
        lines = self.shell.run(f"restore {covered.archive} --list --output json").out.splitlines()
        rows = [row for row in map(json.loads, lines) if row["kind"] == "restorable"]
        spans = [
            [datetime.fromisoformat(r[end]).timestamp() for end in ("from", "to")] for r in rows
        ]
        shared = [(max(start, covered.start_s), min(end, covered.end_s)) for start, end in spans]
        return [(start, end) for start, end in shared if end - start > 0.01]

    def _restore_a_listed_time(self) -> None:
        for covered in self.random.sample(self._covered, len(self._covered)):
            if spans := self._listed_spans(covered):
                break
        else:
            raise AssertionError("the backup offers no time at which the application worked")
        start_s, end_s = self.random.choice(spans)
        at_s = self.random.uniform(start_s + 0.002, end_s - 0.002)
        at = datetime.fromtimestamp(at_s, UTC).isoformat(" ", "milliseconds")
        spare, source = self.new_site(), f"{covered.archive} --at '{at}'"
        self.shell.run(f"restore {source} --users-only {spare.as_node}", token_file="")
        self.await_end_of_sessions()
        self.shell.run(f"restore {source} {spare.flags}")
        assert not self.ended_sessions(spare)
        entries = self.ledger.between(covered.start_s, at_s)
        with closing(Connection(self.shell, spare, "ada.token")) as restored:
            require_one_of(restored.read(), entries, f"restored to {at}")
        assert spare.guests(self.shell) in {each.users for each in entries}
