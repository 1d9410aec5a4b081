"""An operator of a release: keeps its file of values, and a ledger of the application's writes."""

import json
import re
import shlex
from collections.abc import Mapping, Sequence

import yaml

from tests.deploy.chart.rendering import CommandFailed
from tests.deploy.chart.shell import CHART_README, DEPLOYING, commands_under, section
from tests.docs.console import commands_in
from tests.kubernetes.writer import Plan
from tests.support.waiting import block_until


class Operator:
    """`release` is a `LocalRelease`, or a `Namespace` in a real Kubernetes."""

    def __init__(self, release, values: Mapping[str, object] = {}) -> None:
        self.release, self.values = release, json.loads(json.dumps(values))
        self.shell = release.shell
        self.ledger: set[str] = set()
        self._plans: list[Plan] = []
        self._is_writing = False

    def install(self, changes: Mapping[str, object] = {}) -> str:
        """Installs the release, without logins unless `changes` enable them."""
        choice = {} if changes.get("auth.enabled") else {"settings.auth": "off"}
        return self._helm("install", choice | dict(changes))

    def upgrade(self, changes: Mapping[str, object] = {}) -> str:
        """Sets values by their dotted paths, runs `helm upgrade --wait`, and returns its notes."""
        return self._helm("upgrade", changes)

    def _helm(self, command: str, changes: Mapping[str, object]) -> str:
        self._edit_values(changes)
        return self.shell(f"helm {command} kvstore deploy/helm/kvstore --values my.yaml --wait")

    def _edit_values(self, changes: Mapping[str, object]) -> None:
        for path, value in changes.items():
            *parents, name = path.split(".")
            place = self.values
            for parent in parents:
                place = place.setdefault(parent, {})
            place[name] = value
        (self.release.folder / "my.yaml").write_text(yaml.safe_dump(self.values))

    def take_step(self, number: int, more: Mapping[str, object] = {}) -> str:
        """Merges the values of a numbered step of the chart's README, and runs its commands."""
        (heading,) = re.findall(rf"(?m)^### (Step {number}: .*)", CHART_README.read_text())
        (block,) = re.findall(r"```yaml\n(.*?)```", section(CHART_README, heading), re.DOTALL)
        changes = {
            f"{parent}.{name}": value
            for parent, values in yaml.safe_load(block).items()
            for name, value in values.items()
        }
        self._edit_values(changes | dict(more))
        return self.follow(heading)

    def follow(self, heading: str) -> str:
        """Takes all steps under a heading of the chart's README, and returns their output."""
        return "".join(map(self.take, self.steps_under(heading)))

    def steps_under(self, heading: str) -> list[list[tuple[str, str]]]:
        """Returns the commands of each block under a heading of the chart's README, each with the
        output that the README shows."""
        blocks = re.findall(r"```console\n(.*?)```", section(CHART_README, heading), re.DOTALL)
        return [list(commands_in(block)) for block in blocks]

    def take(self, steps: Sequence[tuple[str, str]]) -> str:
        """Runs commands, and returns their output. Each must print the lines that are shown for
        it, where … is any text."""
        outputs = []
        for command, shown in steps:
            outputs.append(self.shell(command))
            pattern = re.escape(shown).replace("…", ".*")
            assert re.search(pattern, outputs[-1], re.DOTALL), f"{command}\n{outputs[-1]}"
        return "".join(outputs)

    def create_tls_secret(self) -> None:
        self.shell(commands_under(DEPLOYING, "TLS and users")[0])

    def create_token(self, user: str) -> str:
        """Puts a new token into the Secret USER-token, and returns the token."""
        commands = commands_under(DEPLOYING, "TLS and users")[1].replace("shop", user)
        return self.shell(f'{{ {commands} }} >/dev/null; printf %s "$token"')

    def follow_warning(self, notes: str, words: str, user: str = "USER") -> None:
        """Runs the commands of the one warning in `notes` that has `words`."""
        (warning,) = (each for each in notes.split("\n\n") if "WARNING" in each and words in each)
        commands = re.findall(r"(?m)^  (.*)", warning)
        assert commands, warning
        self.shell("\n".join(commands).replace("USER", user))

    def kvstore(self, *words: str, token: str = "") -> str:
        """Runs a command in the first node's pod, with the nodes' certificate or else a token."""
        as_user = (
            f"env -u KVSTORE_TLS_CERT -u KVSTORE_TLS_KEY KVSTORE_TOKEN={token}" if token else ""
        )
        command = shlex.join(["kvstore", *words, "--timeout=30"])
        return self.shell(f"kubectl exec kvstore-0 -- {as_user} {command}")

    def write(self, **plan) -> None:
        """Restarts the application with other settings: the fields of `Plan`."""
        self.stop_writing()
        self._plans.append(Plan(name=f"run{len(self._plans)}", **plan))
        self.release.start_writes(self._plans[-1])
        self._is_writing = True
        self.check_writes()

    def try_writes(self, **plan) -> list[str]:
        """Returns the outcomes of a few writes by each route, which may fail."""
        self.release.start_writes(Plan(name="trial", **plan))
        block_until(lambda: len(self.release.writes()) >= 8, "each route has been tried")
        outcomes = self.release.writes()
        self.release.stop_writes()
        return outcomes

    def await_a_write(self, gateways: Sequence[str]) -> None:
        """Runs a program until it has written with a new client, and through each gateway."""

        def has_written() -> bool:
            writes = [line for line in self.release.writes() if line.startswith("acknowledged")]
            return all(f"/trial/{route}" in "".join(writes) for route in ("new", *gateways))

        self.release.start_writes(Plan(name="trial", gateways=gateways))
        block_until(has_written, "each route leads to the new cluster", within_s=300)
        self.release.stop_writes()

    def stop_writing(self) -> None:
        if self._is_writing:
            self.check_writes()
            self.release.stop_writes()
            self._is_writing = False

    def check_writes(self) -> None:
        """Checks that the writes go on by each route, and that none has failed or got lost."""
        before = len(self.release.writes())
        block_until(lambda: len(self.release.writes()) >= before + 6, "the writes go on")
        outcomes = self.release.writes()
        assert [line for line in outcomes if not line.startswith("acknowledged ")] == []
        self.ledger |= {line.split()[1] for line in outcomes}
        assert not self.lost_keys(self._plans[-1].token)

    def lost_keys(self, token: str = "") -> set[str]:
        """Returns the keys of the ledger that the cluster lacks."""
        stored = {line.split("\t")[0] for line in self.kvstore("scan", token=token).splitlines()}
        return self.ledger - stored

    def await_backup(self) -> None:
        """Waits until the continuous backup has recorded a new write, and all before it."""
        key = f"test/marker{len(self.ledger)}"
        self.kvstore("put", key, "value", token=self._plans[-1].token)
        self.ledger.add(key)

        def is_recorded() -> bool:
            try:
                return "value" in self.shell(
                    f"kubectl exec deploy/kvstore-archive -- kvstore history {key}"
                )
            except CommandFailed:
                return False

        block_until(is_recorded, "the continuous backup has the newest write")

    def back_up_now(self) -> str:
        """Runs the nightly backup, and returns the name of its file."""
        (command,) = re.findall("`(kubectl create job .*?)`", CHART_README.read_text())
        log = self.shell(f"""{command}
            kubectl wait job/backup-now --for condition=Complete --timeout 5m
            kubectl logs job/backup-now && kubectl delete job/backup-now""")
        assert "wrote " in log, log
        return re.findall(r"wrote (\S+\.backup)", log)[0]
