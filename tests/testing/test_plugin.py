"""The pytest plugin's fixtures as users' tests see them; pytest runs in subprocesses."""

import json
import re
import tomllib
from collections.abc import Callable
from importlib import import_module
from pathlib import Path

import pytest

from kvstore.local.plan import HOST
from kvstore.local.ports import is_port_free
from tests.support.waiting import block_until

ROOT = Path(__file__).parents[2]
PLUGIN = "kvstore.testing.plugin"
_BLOCK = re.compile(r"^```python\n(.*?)^```$", re.DOTALL | re.MULTILINE)
Run = Callable[..., pytest.RunResult]
ONE_NODE = """
    import pytest

    @pytest.fixture(scope="session")
    def kvstore_cluster_options():
        return {"nodes": 1, "partitions": 2}
"""

pytest_plugins = ["pytester"]


@pytest.fixture
def run(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Runs pytest with the plugins named and no others, whatever is installed here."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("KVSTORE_ENDPOINTS", "nowhere")
    asyncio_option = ("-o", "asyncio_default_fixture_loop_scope=function")

    def run(*plugins: str) -> pytest.RunResult:
        named = [word for plugin in (PLUGIN, *plugins) for word in ("-p", plugin)]
        options = asyncio_option if plugins else ()
        return pytester.runpytest_subprocess(*named, *options, "-W", "error")

    return run


def test_installing_kvstore_registers_the_plugin() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert project["entry-points"]["pytest11"] == {"kvstore": PLUGIN}
    assert hasattr(import_module(PLUGIN), "kvstore_cluster")


def test_a_users_test_runs_in_the_checkout_without_the_plugins_of_our_tests(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The README installs only pytest, and runs it beside pyproject.toml."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makepyprojecttoml((ROOT / "pyproject.toml").read_text())
    pytester.makepyfile(test_orders="def test_order(): pass")
    result = pytester.runpytest_subprocess("-p", PLUGIN, "test_orders.py")
    assert result.ret == pytest.ExitCode.OK
    result.assert_outcomes(passed=1, warnings=0)


def test_tests_that_use_no_fixture_load_nothing_of_kvstore(
    pytester: pytest.Pytester, run: Run
) -> None:
    pytester.makepyfile(
        """
        import json, pathlib, sys

        def test_modules():
            pathlib.Path("modules.json").write_text(json.dumps(sorted(sys.modules)))
        """
    )
    run("pytest_asyncio.plugin").assert_outcomes(passed=1)
    loaded = json.loads((pytester.path / "modules.json").read_text())
    assert {name for name in loaded if name.split(".")[0] in ("kvstore", "cluster")} == {
        *("kvstore", "kvstore.testing", "kvstore.testing.freshness"),
        *(PLUGIN, "kvstore.testing.asyncio_fixtures"),
    }
    assert not {"grpc", "rocksdict", "uvloop", "pydantic"} & set(loaded)


def test_the_async_client_fixture_reports_that_pytest_asyncio_is_missing(
    pytester: pytest.Pytester, run: Run
) -> None:
    pytester.makepyfile("def test_it(kvstore_async_client): pass")
    finished = run()
    finished.assert_outcomes(errors=1)
    finished.stdout.fnmatch_lines(["kvstore_async_client needs pytest-asyncio, which is not*"])


@pytest.mark.process
def test_the_examples_of_the_page_pass(pytester: pytest.Pytester, run: Run) -> None:
    page = (ROOT / "docs" / "use" / "testing-your-code.md").read_text()
    seats, _at_import, conftest, payment, repair, isolation = _BLOCK.findall(page)
    pytester.makeconftest(conftest)
    pytester.makepyfile(
        test_1_seats=seats,
        test_2_bug=payment,
        test_3_repaired=payment + repair,
        test_4_isolation=isolation,
    )
    finished = run("pytest_asyncio.plugin")
    finished.assert_outcomes(passed=5, failed=1)
    finished.stdout.fnmatch_lines(["E * assert b'1000' == b'500'", "FAILED test_2_bug.py*"])


@pytest.mark.process
def test_network_faults_end_between_tests_and_never_silently_within_one(
    pytester: pytest.Pytester, run: Run
) -> None:
    pytester.makeconftest(ONE_NODE.replace("{", '{"network_faults": True, '))
    pytester.makepyfile(
        """
        import pytest
        from kvstore import Client

        @pytest.fixture
        def outage(kvstore_cluster):
            kvstore_cluster.isolate("n1")

        def test_fault_too_early(outage, kvstore_client):
            pass

        def test_first(kvstore_cluster):
            kvstore_cluster.isolate("n1")

        def test_second(kvstore_cluster):
            with Client(kvstore_cluster.endpoints, timeout_s=20) as client:
                assert client.increment("visits") == 1
            kvstore_cluster.down(delete_data=True)

        def test_that_needs_no_cluster():
            pass
        """
    )
    finished = run()
    finished.assert_outcomes(passed=3, errors=1)
    finished.stdout.fnmatch_lines(["*setup of test_fault_too_early*", "a network fault began*"])


@pytest.mark.process
def test_each_test_gets_an_empty_redis_gateway(pytester: pytest.Pytester, run: Run) -> None:
    pytester.makeconftest(ONE_NODE)
    pytester.makepyfile(
        r"""
        import socket, urllib.parse, pytest

        @pytest.mark.parametrize("again", [False, True])
        def test_counter(kvstore_redis_url, again):
            url = urllib.parse.urlsplit(kvstore_redis_url)
            with socket.create_connection((url.hostname, url.port)) as connection:
                connection.sendall(b"INCR visits\r\n")
                assert connection.recv(100) == b":1\r\n"
        """
    )
    run().assert_outcomes(passed=2)


@pytest.mark.process
def test_each_test_starts_with_only_the_data_of_its_own_fixtures(
    pytester: pytest.Pytester, run: Run
) -> None:
    pytester.makeconftest(ONE_NODE)
    pytester.makepyfile(
        """
        import pytest

        @pytest.fixture
        def seeded(kvstore_client):
            kvstore_client.put_many({f"seed/{n}": "1" for n in range(600)})

        def test_first(seeded, kvstore_client):
            assert kvstore_client.count() == 600
            kvstore_client.put(b"\\xff\\xff", "the last key that there is")

        def test_second(kvstore_client):
            assert kvstore_client.count() == 0
            kvstore_client.put("left", "1")

        @pytest.mark.asyncio
        async def test_third(kvstore_async_client):
            assert await kvstore_async_client.count() == 0

        @pytest.mark.asyncio
        async def test_fourth(seeded, kvstore_async_client):
            assert await kvstore_async_client.count() == 600

        def test_fifth(kvstore_cluster, kvstore_client):
            kvstore_client.put("left", "1")
            kvstore_cluster.kill("n1")

        def test_sixth(kvstore_client):
            assert kvstore_client.count() == 0

        def test_seventh(kvstore_cluster, kvstore_client):
            kvstore_cluster.pause("n1")

        def test_eighth(kvstore_cluster, kvstore_client):
            assert [each.state.name for each in kvstore_cluster.status()] == ["RUNNING"]
        """
    )
    run("pytest_asyncio.plugin").assert_outcomes(passed=8)


@pytest.mark.process
def test_the_cluster_is_cleaned_up_even_after_a_failed_test(
    pytester: pytest.Pytester, run: Run, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    pytester.makeconftest(ONE_NODE)
    pytester.makepyfile(
        """
        import os, pathlib

        def test_it(kvstore_cluster):
            (report,) = kvstore_cluster.status()
            pathlib.Path("node.txt").write_text(f"{report.pid} {kvstore_cluster.data_dir}")
            assert False, "a failure cleans up, too"
        """
    )
    run().assert_outcomes(failed=1)
    pid, folder = (pytester.path / "node.txt").read_text().split()
    assert Path(folder).parent == tmp_path
    assert not Path(folder).exists()
    assert not Path(f"/proc/{pid}").exists()


@pytest.mark.process
def test_a_secure_cluster_serves_the_fixtures_and_ends_with_a_killed_pytest(
    pytester: pytest.Pytester, run: Run
) -> None:
    pytester.makeconftest(ONE_NODE.replace('"partitions": 2', '"partitions": 2, "secure": True'))
    pytester.makepyfile(
        """
        import os, pathlib, signal, pytest

        @pytest.mark.asyncio
        async def test_it(kvstore_cluster, kvstore_client, kvstore_async_client, kvstore_redis_url):
            assert kvstore_client.count() == await kvstore_async_client.count()
            left = kvstore_cluster.data_dir, kvstore_cluster.endpoints, kvstore_redis_url
            pathlib.Path("left.txt").write_text(" ".join(map(str, left)))
            os.kill(os.getpid(), signal.SIGKILL)
        """
    )
    run("pytest_asyncio.plugin")
    folder, *addresses = (pytester.path / "left.txt").read_text().split()
    block_until(lambda: not Path(folder).exists())
    block_until(lambda: all(is_port_free(HOST, int(each.split(":")[-1])) for each in addresses))


@pytest.mark.process
def test_a_repeated_redis_command_is_applied_before_the_test_looks(
    pytester: pytest.Pytester, run: Run
) -> None:
    pytester.makeconftest(ONE_NODE.replace('"nodes": 1', '"nodes": 1, "network_faults": True'))
    pytester.makepyfile(
        """
        import pytest, redis

        def test_it(kvstore_cluster, kvstore_redis_url):
            with redis.Redis.from_url(kvstore_redis_url, socket_timeout=5) as store:
                store.set("balance", 0)
                with kvstore_cluster.lose_responses():
                    for _ in range(2):
                        with pytest.raises(redis.RedisError):
                            store.incrby("balance", 500)
                assert store.get("balance") == b"1000"
        """
    )
    run().assert_outcomes(passed=1)
