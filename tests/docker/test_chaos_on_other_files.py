"""`kvstore chaos --compose` runs the compose files that users write, or says why it cannot."""

import json

import pytest

from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from tests.docker.users_project import DATA, IMAGE, KVSTORE, UsersProject, node, run

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(600)]

BRIEFLY = ("--faults", "none", "--duration", "2")


@pytest.fixture
def project(compose, tmp_path):
    return UsersProject(compose, tmp_path)


@pytest.fixture
def report(tmp_path):
    return tmp_path / "report"


def test_nodes_that_use_service_names_find_each_other_after_an_isolation(project, report):
    nodes = "n1=n1:7001,n2=n2:7001,n3=n3:7001"
    project.write_compose_file(services={name: node(name, nodes) for name in ("n1", "n2", "n3")})
    code, output = project.chaos(
        report, "--faults", "isolate,restart-all", "--seed=1", "--duration=25"
    )
    assert code == 0, output
    assert "isolate (" in output


def test_an_image_without_a_build_runs_beside_the_node_that_has_the_same_address(project, report):
    (port,) = free_ports(HOST, 1)
    address = f"{HOST}:{port}"
    service = node("n1", f"n1={address}", ports=[f"{address}:{port}"])
    service["image"] = f"${{KVSTORE_IMAGE:-{IMAGE}}}"
    service["environment"] |= {"KVSTORE_LISTEN": f"0.0.0.0:{port}", "ODD": "=", "PRICE": "$$5"}
    service["entrypoint"] = ["sh", "-c", "test $$ODD$$PRICE = '=$$5' && exec kvstore serve"]
    project.write_compose_file(services={"n1": service})
    try:
        project.compose("up", "-d")
        run(*KVSTORE, "put", "order/1", "paid", "--endpoints", address, "--timeout", "120")
        code, output = project.chaos(report, *BRIEFLY)
        assert code == 0, output
        assert run(*KVSTORE, "count", "--endpoints", address) == "1\n"
    finally:
        project.compose("down", "--volumes", "--timeout", "0")


def test_a_node_that_needs_another_service_gets_a_report_that_names_it(project, report):
    service = node("n1", "n1=n1:7001", depends_on=["setup"], volumes=["settings:/settings:ro"])
    service["command"] = ["serve", "--config", "/settings/node.toml"]
    setup = {"image": IMAGE, "volumes": ["settings:/settings"]}
    project.write_compose_file(services={"n1": service, "setup": setup}, volumes={"settings": {}})
    before = project.inventory()
    code, output = project.chaos(report, *BRIEFLY)
    assert code == 3, output
    trouble = json.loads((report / "verdict.json").read_text())["run"]["trouble"]
    assert "node.toml: No such file" in trouble
    assert "it depends on setup" in trouble
    assert project.inventory() == before


def test_a_peer_that_only_the_image_names_is_refused_before_the_node_starts(project, report):
    project.write("node.toml", 'auto_join = true\njoin = ["127.0.0.1:1", "absent.invalid:7001"]\n')
    project.write("Dockerfile", f"FROM {IMAGE}\nCOPY node.toml /\nENV KVSTORE_CONFIG=/node.toml\n")
    service = node("n1", "n1=n1:7001", build=".", image=project.name, volumes=[DATA])
    project.write_compose_file(services={"n1": service})
    before = project.inventory()
    code, output = project.chaos(report, *BRIEFLY)
    assert (code, "has the peer absent.invalid:7001" in output) == (2, True), output
    assert not (report / "logs/n1.log").exists()
    assert project.inventory() == before
