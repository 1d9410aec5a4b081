"""The project that a chaos run writes from the user's compose file."""

import json
from ipaddress import ip_network
from pathlib import Path

import pytest

from kvstore.errors import ConfigurationError
from kvstore.proof.chaos.compose.network import RunNetwork
from kvstore.proof.chaos.compose.nodes import find_nodes
from kvstore.proof.chaos.compose.project import PROJECT_FILE, RunProject
from kvstore.proof.chaos.compose.users_file import UsersFile, parse_config

DATA = "/var/lib/kvstore/data"
FREE = ip_network("10.215.3.0/24")


def node(name="n1", nodes="n1=n1:7001", variables=(), **settings):
    environment = {"KVSTORE_NODE_ID": name, "KVSTORE_INITIAL_NODES": nodes, **dict(variables)}
    return {"image": "kvstore", "environment": environment, **settings}


def plan(services, *, in_use=(), existing=(), path=Path("/shop/compose.yml"), **sections):
    file = UsersFile(path, {"services": services, **sections})
    nodes = find_nodes(file)
    network = RunNetwork(file, nodes, FREE, [*map(ip_network, in_use)])
    return RunProject("run", file, nodes, network, existing)


def services_of(project):
    return project.content({})["services"]


def test_only_the_initial_nodes_run_and_the_others_are_named():
    project = plan(
        {
            "n1": node(),
            "app": node(image="app"),  # it shares the node's env_file
            "gateway": node(command=["redis"]),
            "joiner": node("n2", variables={"KVSTORE_JOIN": "production:7001"}),
            "more": node("more-{number}"),
        }
    )
    assert list(services_of(project)) == ["n1"]
    (sentence,) = project.omissions()
    assert sentence.startswith("leaving out the services app, gateway, joiner, more: ")


def test_two_services_that_could_be_the_same_node_are_refused():
    with pytest.raises(ConfigurationError, match="the services a and b both have the node id n1"):
        plan({"a": node(), "b": node()})


def test_a_file_whose_nodes_all_join_is_refused():
    joiner = {"environment": {"KVSTORE_NODE_ID": "n4", "KVSTORE_JOIN": "production:7001"}}
    with pytest.raises(ConfigurationError, match="has no initial node"):
        plan({"n4": joiner})


def test_settings_that_are_not_allowed_stay_out_and_are_named():
    kept = {"user": "7", "mem_limit": "1g", "healthcheck": {"test": "true"}, "stop_signal": "INT"}
    others = {"network_mode": "host", "privileged": True, "volumes_from": ["app"], "future": 1}
    deploy = {"resources": {"limits": {"cpus": 1}}, "replicas": 3}
    project = plan({"n1": node(**kept, **others, deploy=deploy, ports=["7001:7001"])})
    service = project.content({"n1": "127.0.0.1:12345"})["services"]["n1"]
    assert kept.items() <= service.items()
    assert service.keys().isdisjoint(others)
    assert service["deploy"] == {"resources": deploy["resources"]}
    assert service["ports"] == ["127.0.0.1:12345:7001"]
    assert "future, network_mode, privileged, volumes_from: " in project.omissions()[0]


def test_an_image_that_the_file_builds_gets_a_tag_of_the_run_in_every_node():
    nodes = "n1=n1:7001,n2=n2:7001,n3=n3:7001"
    build = {"context": "/shop", "tags": ["kvstore:stable"], "cache_to": ["/shop"], "pull": True}
    project = plan(
        {
            "builder": {"image": "kvstore:latest", "build": build},
            "n1": node("n1", nodes),
            "n2": node("n2", nodes),
            "n3": node("n3", nodes, image="released", pull_policy="always"),
        }
    )
    n1, n2, n3 = services_of(project).values()
    assert project.builders == ["n1"]
    assert n1["image"] == n2["image"] == "run:1"
    assert n1["build"].keys() == {"context", "labels"}
    assert (n3["image"], n3["pull_policy"]) == ("released", "if_not_present")


@pytest.mark.parametrize(
    "mount",
    [
        f"named:{DATA}:rw",
        f"outside:{DATA}",
        f"HERE:{DATA}:rw",
        "HERE/missing:/etc/kvstore:ro",
        "unmade:/etc/kvstore:ro",
        DATA,
        {"type": "bind", "source": "HERE", "target": DATA},
        {"type": "volume", "source": "named", "target": DATA},
    ],
    ids=str,
)
def test_a_mount_that_could_change_the_users_data_becomes_a_new_volume(tmp_path, mount):
    mount = json.loads(json.dumps(mount).replace("HERE", str(tmp_path)))
    volumes = {
        "named": {"name": "mine", "driver_opts": {"o": "bind", "device": str(tmp_path)}},
        "outside": {"external": True},
        "unmade": {},
    }
    project = plan({"n1": node(volumes=[mount])}, volumes=volumes, existing=["mine", "outside"])
    (entry,) = services_of(project)["n1"]["volumes"]
    assert (entry["type"], project.content({})["volumes"]) == ("volume", {entry["source"]: {}})


@pytest.mark.parametrize(
    ("volume", "dot_env", "name"),
    [
        ({"name": "mine"}, "", "mine"),
        ({"external": True}, "", "certs"),
        ({}, "", "myshop_certs"),
        ({}, "A=1\nCOMPOSE_PROJECT_NAME='other' # ours\n", "other_certs"),
    ],
)
def test_a_read_only_volume_is_external(monkeypatch, tmp_path, volume, dot_env, name):
    monkeypatch.delenv("COMPOSE_PROJECT_NAME", raising=False)
    (folder := tmp_path / "My Shop").mkdir()
    (folder / ".env").write_text(dot_env)
    services = {"n1": node(volumes=["certs:/certs:ro,Z"])}
    project = plan(services, volumes={"certs": volume}, existing=[name], path=folder / "a.yml")
    (entry,) = services_of(project)["n1"]["volumes"]
    assert (entry["read_only"], entry["volume"]) == (True, {"nocopy": True})
    assert project.content({})["volumes"] == {entry["source"]: {"external": True, "name": name}}


@pytest.mark.parametrize("mount", ["HERE/n1.toml:/etc/kv/n1.toml:rw", "HERE:/etc/kv:rw"])
def test_a_node_gets_a_copy_of_its_writable_settings_file(tmp_path, mount):
    text = 'node-id = "n1"\ninitial_nodes = {n1 = "first:7005"}\n'
    (tmp_path / "n1.toml").write_text(text)
    (folder := tmp_path / "project").mkdir()
    mounts = [mount.replace("HERE", str(tmp_path))]
    service = {"image": "kvstore", "command": "serve --config /etc/kv/n1.toml", "volumes": mounts}
    project = plan({"first": service})
    project.write(folder, {"n1": "127.0.0.1:12345"})
    written = json.loads((folder / PROJECT_FILE).read_text())["services"]["first"]
    copy = written["volumes"][-1]
    assert (copy["target"], written["ports"]) == ("/etc/kv/n1.toml", ["127.0.0.1:12345:7005"])
    assert (folder / copy["source"]).read_text() == text
    assert str(tmp_path) not in json.dumps(written)


def test_a_device_or_socket_is_left_out_even_if_it_is_read_only():
    project = plan({"n1": node(volumes=["/dev/null:/run/engine.sock:ro"])})
    assert services_of(project)["n1"]["volumes"] == []
    assert project.omissions()[0].startswith("leaving out the mounts /dev/null: ")


def test_only_the_secrets_of_nodes_are_kept():
    secrets = {"key": {"file": "/shop/key", "name": "shop_key"}, "apps": {"file": "/shop/other"}}
    project = plan({"n1": node(secrets=[{"source": "key"}])}, secrets=secrets)
    assert project.content({})["secrets"] == {"key": {"file": "/shop/key"}}


def test_values_reach_the_node_as_compose_printed_them(tmp_path):
    variables = parse_config("A: a$$b\nB: =\nC: <<\nD: 2027-01-01\nE: 1e3\n")
    plan({"n1": node(variables=variables)}).write(tmp_path, {})
    written = json.loads((tmp_path / PROJECT_FILE).read_text())["services"]["n1"]["environment"]
    assert [written[name] for name in "ABCDE"] == ["a$$b", "=", "<<", "2027-01-01", "1e3"]


def test_nodes_keep_their_names_on_a_free_subnet():
    networks = {"shop": {"aliases": ["db"], "ipv4_address": "10.5.0.11"}}
    service = node(nodes="n1=db:7001", container_name="first", networks=networks)
    project = plan({"n1": service}, in_use=["10.5.0.0/24"], networks={"shop": {"name": "shop"}})
    ((key, attachment),) = services_of(project)["n1"]["networks"].items()
    assert attachment == {"ipv4_address": "10.215.3.254", "aliases": ["n1", "first", "db"]}
    assert project.content({})["networks"][key]["ipam"] == {"config": [{"subnet": str(FREE)}]}
    assert "db:10.215.3.254" in services_of(project)["n1"]["extra_hosts"]


def test_fixed_addresses_stay_unless_their_subnet_is_in_use():
    nodes = "n1=10.5.0.14:7001,n2=n2:7001"
    services = {
        "n1": node("n1", nodes, networks={"shop": {"ipv4_address": "10.5.0.14"}}),
        "n2": node("n2", nodes, networks={"shop": None}),
    }
    networks = {"shop": {"ipam": {"config": [{"subnet": "10.5.0.0/28"}]}}}
    planned = services_of(plan(services, networks=networks)).values()
    addresses = [each["networks"]["nodes"]["ipv4_address"] for each in planned]
    assert addresses == ["10.5.0.14", "10.5.0.13"]
    with pytest.raises(
        ConfigurationError, match=r"fixed addresses in 10.5.0.0/28, which is in use"
    ):
        plan(services, networks=networks, in_use=["10.5.0.0/16"])


@pytest.mark.parametrize(
    "service",
    [
        node(nodes="n1=n1:7001,n2=far:7001"),
        node(nodes="n1=far:7001", extra_hosts=["far:10.0.0.1"]),
        node(variables={"KVSTORE_JOIN": "far:7001"}),
        node(variables={"kvstore_peer_via": "n1=far:7001"}),
        node(command=["serve", "--join", "n1:7001,far:7001"]),
        node(command="serve --initial-nodes=n1=n1:7001,n2=far:7001"),
        node(
            variables={"SEED": "far"}, entrypoint=["sh", "-ec", "kvstore serve --join $SEED:7001"]
        ),
        node(entrypoint="sh -c 'KVSTORE_JOIN=far:7001 kvstore serve'"),
        node(variables={"KVSTORE_CONFIG": "/settings"}, configs=[{"source": "settings"}]),
    ],
)
def test_a_node_with_a_peer_outside_the_network_is_refused(service):
    configs = {"settings": {"content": 'join = ["far:7001"]'}}
    with pytest.raises(ConfigurationError, match="node n1 has the peer far:7001, which is no"):
        plan({"n1": service, "far": {"image": "proxy"}}, configs=configs)


def test_only_a_single_node_may_have_an_address_on_loopback():
    project = plan({"n1": node(nodes="n1=localhost:8001")})
    assert project.content({"n1": "127.0.0.1:9"})["services"]["n1"]["ports"] == ["127.0.0.1:9:7001"]
    nodes = "n1=127.0.0.1:7001,n2=127.0.0.1:7002"
    with pytest.raises(ConfigurationError, match=r"has the peer 127\.0\.0\.1:7001"):
        plan({name: node(name, nodes, network_mode="host") for name in ("n1", "n2")})


def test_a_node_gets_back_the_capabilities_that_it_adds():
    hardened = {"cap_drop": ["ALL"], "cap_add": ["CHOWN", "SETUID"]}
    assert hardened.items() <= services_of(plan({"n1": node(**hardened)}))["n1"].items()


def test_a_file_without_active_services_gets_advice_on_profiles():
    with pytest.raises(ConfigurationError, match="name those in COMPOSE_PROFILES"):
        plan({})
