"""However `kvstore chaos --compose` ends, the user's project and the engine are as before."""

import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.docker.users_project import DATA, IMAGE, UsersProject, node, run
from tests.support.waiting import block_until

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(600)]

NODES = "n1=n1:7001,n2=shop-second:7001,n3=n3:7001"
DOCKERFILE = f"""
FROM {IMAGE} AS first
COPY source /source
ARG STEP
RUN $STEP
FROM {IMAGE}
COPY --from=first /source /source
"""
# Each start of a node leaves a line in each writable mount, and needs the read-only ones.
SERVE = (
    "echo start | tee -a /notes/starts /etc/note /journal/starts && test -e /manual/page"
    " && test -e /licence/key && exec kvstore serve --config /settings/node.toml"
)


def write_shop(shop: UsersProject) -> None:
    """Writes a project with an app, a backup in a profile, fixed names and all kinds of mount."""
    image, mounts = f"{shop.name}-node", ["./notes:/notes", "./note:/etc/note", "journal:/journal"]
    mounts += ["./settings:/settings", "./manual:/manual:ro", "licence:/licence:ro"]
    common = {"image": image, "entrypoint": ["sh", "-c", SERVE], "user": "1234:1234"}
    services = {
        name: node(name, NODES, **common, volumes=[*mounts, f"./data/{name}:/var/lib/kvstore/x"])
        for name in ("n1", "n2", "n3")
    }
    for name, service in services.items():
        service["volumes"].append(f"{name}:{DATA}")
        service["group_add"] = ["0"]
    services["n1"]["build"] = {"context": ".", "args": {"STEP": "${STEP:-true}"}}
    services["n2"]["container_name"] = "shop-second"
    script = "date +%N >> /notes/app; touch /licence/key; chmod 777 /journal; exec sleep infinity"
    services["app"] = {
        "image": f"{shop.name}-app",
        "build": "app",
        "user": "root",
        "entrypoint": ["sh", "-c", script],
        "volumes": ["./notes:/notes", "licence:/licence", "journal:/journal"],
    }
    services["backup"] = {
        "image": IMAGE,
        "profiles": ["backup"],
        "command": ["backup", "--continuous", f"{DATA}/archive", "--endpoints", "n1:7001"],
        "volumes": [f"backup:{DATA}"],
    }
    named = {key: {"name": f"{shop.name}-{key}"} for key in ("n1", "backup", "journal")}
    shop.write_compose_file(
        services=services,
        volumes={**named, "n2": {}, "n3": {}, "licence": {}},
        networks={"default": {"name": f"{shop.name}-network"}},
    )
    shop.write(".env", "COMPOSE_PROFILES=backup\n")
    shop.write("Dockerfile", DOCKERFILE)
    shop.write("settings/node.toml", "auto_join = true\n")
    for name in ("note", "notes/starts", "manual/page", "source"):
        shop.write(name, "released\n")
    shop.write("app/Dockerfile", f"FROM {IMAGE}\nLABEL app=released\n")


def in_cluster(shop: UsersProject, *words: str) -> str:
    return shop.compose("exec", "-T", "n1", "kvstore", *words, "--timeout", "120")


def bring_up(shop: UsersProject) -> None:
    shop.compose("up", "-d", "app")
    shop.compose(
        "exec", "-T", "app", "sh", "-c", "until [ $(stat -c %a /journal) = 777 ]; do :; done"
    )
    shop.compose("up", "-d", "--no-recreate")
    in_cluster(shop, "status", "--wait")


@pytest.fixture(scope="module", params=["up", "down"])
def shop(request, compose, tmp_path_factory) -> Iterator[UsersProject]:
    """A project that has been used and edited since its build. In the end, it has all its data."""
    shop = UsersProject(compose, tmp_path_factory.mktemp("user"))
    write_shop(shop)
    try:
        shop.compose("build")
        bring_up(shop)
        in_cluster(shop, "put", "order/1", "paid")
        if request.param == "down":
            shop.compose("down", "--timeout", "0")
        shop.write("source", "unfinished\n")
        shop.write("app/Dockerfile", f"FROM {IMAGE}\nLABEL app=unfinished\n")
        yield shop
        bring_up(shop)
        assert in_cluster(shop, "scan", "--keys-only").split() == ["order/1"]
        starts = shop.compose("exec", "-T", "app", "cat", "/journal/starts").count("start")
        assert starts == (3 if request.param == "up" else 6)
    finally:
        shop.compose("down", "--volumes", "--timeout", "0")
        run("docker", "image", "rm", f"{shop.name}-node", f"{shop.name}-app")


def test_a_run_that_passes(shop, tmp_path):
    before = shop.inventory()
    code, output = shop.chaos(tmp_path, "--faults", "kill", "--duration", "2")
    assert code == 0, output
    assert shop.inventory() == before
    assert output.count("leaving out the services app, backup: ") == 1
    assert output.count("starting the cluster") <= 2  # before and after the build
    assert not (tmp_path / "cluster").exists()
    assert "serving" in (tmp_path / "logs/n2.log").read_text()


def test_a_build_that_fails(shop, tmp_path):
    before = shop.inventory()
    code, output = shop.chaos(tmp_path, STEP="false")
    assert (code, "docker compose build failed" in output) == (3, True), output
    assert shop.inventory() == before
    assert "RUN " in (tmp_path / "logs/build.log").read_text()


def has_begun_slow_step(report: Path) -> bool:
    with suppress(FileNotFoundError):
        return "RUN " in (report / "cluster/build.log").read_text()
    return False


def has_network() -> bool:
    return bool(run("docker", "network", "ls", "--quiet", "--filter", "name=kvstore-chaos-"))


def read_until(process, text: str) -> None:
    assert any(text in line for line in process.stdout), f"the run did not print {text!r}"


STAGES = {
    "planning": lambda process, _: read_until(process, "the report will be in"),
    "building": lambda _, report: block_until(lambda: has_begun_slow_step(report)),
    "creating": lambda *_: block_until(has_network),
    "paused": lambda process, _: read_until(process, "pause of "),
    "ending": lambda process, _: read_until(process, "ending the cluster"),
}
ENDINGS = {
    "ctrl_c": [signal.SIGINT],
    "ctrl_c_twice": [signal.SIGINT, signal.SIGTERM],  # equal signals could be merged
    "killed": [signal.SIGKILL],
}


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("stage", STAGES)
def test_a_run_that_is_cut_short(shop, tmp_path, stage, ending):
    before = shop.inventory()
    words = ("--faults", "none", "--duration", "1") if stage == "ending" else ("--faults", "pause")
    step = "sleep 600" if stage == "building" else "true"
    with shop.start_chaos(tmp_path, *words, STEP=step) as process:
        STAGES[stage](process, tmp_path)
        for number in ENDINGS[ending]:
            os.killpg(process.pid, number)
        output = process.communicate()[0]
    if ending == "killed":  # the watchdog removes this folder last
        block_until(lambda: not (tmp_path / "cluster").exists())
    elif stage != "planning":  # a signal may come before the run handles it
        assert process.returncode == 130, output
    assert shop.inventory() == before
    assert not (tmp_path / "cluster").exists()
