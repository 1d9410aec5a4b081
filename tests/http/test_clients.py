"""The manual works with curl, wget, Node.js, nginx, Chromium and ccache."""

import gzip
import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore import Client, LocalCluster
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from tests.http.support import Http, code_of, load, needs
from tests.support.nginx import NGINX, nginx
from tools.browser import Browser, find_chromium

pytestmark = pytest.mark.process


@pytest.fixture(autouse=True)
def in_a_folder_without_proxy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("no_proxy", f"localhost,{HOST}")


def shell(command: str) -> str:
    return subprocess.check_output(["bash", "-ec", command], text=True)


@needs("curl")
def test_the_commands_print_what_the_page_shows(http: Http) -> None:
    examples = re.findall(r"^\$ (.*\n(?: .*\n)*)([^$]*)", code_of("console", http), re.M)
    assert len(examples) >= 3
    for command, shown in examples:
        if command.startswith("curl -N"):
            with subprocess.Popen(f"exec {command}", shell=True, stdout=subprocess.PIPE) as curl:
                printed = "".join(curl.stdout.readline().decode() for _ in shown.splitlines())
                curl.kill()
        else:
            printed = "" if command.startswith("kvstore local up") else shell(command)
        assert re.fullmatch(re.escape(shown.strip()).replace("…", ".+"), printed.strip()), command


@needs("curl")
@pytest.mark.parametrize(
    "flags",
    ["-T value", "-T - < value", "--http2 -X PUT --data-binary @value", "--http1.0 -T value"],
)
def test_each_way_to_upload_stores_the_bytes(http: Http, kv: Client, flags: str) -> None:
    Path("value").write_bytes(value := os.urandom(1 << 20))
    assert shell(f"curl {http.url}/v1/kv/a {flags}") == ""
    assert kv.get("a") == value
    Path("value").write_bytes(value + b"x")
    assert json.loads(shell(f"curl {http.url}/v1/kv/a {flags}"))["status"] == 413


@needs("curl")
def test_a_form_upload_is_refused_with_advice(http: Http, kv: Client) -> None:
    assert "curl -T" in json.loads(shell(f"curl -X PUT -F value=blue {http.url}/v1/kv/a"))["detail"]
    assert kv.count() == 0


@needs("curl")
def test_a_node_tells_curl_about_the_gateway(node: LocalCluster) -> None:
    assert "`kvstore http`" in shell(f"curl {node.endpoints}/v1/kv/a")


@needs("wget")
def test_a_download_resumes_only_with_the_rest_of_the_same_value(http: Http, kv: Client) -> None:
    def resume(*flags: str) -> str:
        Path("a").write_text("old")
        url = f"{http.url}/v1/kv/a"
        has_failed = subprocess.call(["wget", "--no-config", "-q", "--continue", *flags, url])
        return "failed" if has_failed else Path("a").read_text()

    etag = http.key("PUT", "a", b"old value").headers["ETag"]
    assert resume(f"--header=If-Match: {etag}") == "old value"
    kv.put("a", "new content")
    assert [resume(), resume(f"--header=If-Match: {etag}")] == ["failed", "failed"]
    for headers in {"Range": "bytes=0-"}, {"Range": "bytes=3-", "If-Range": etag}:
        whole = http.key("GET", "a", **headers)
        assert (whole.status, whole.body) == (200, b"new content")


@needs("node")
def test_concurrent_conditional_writes_of_fetch_lose_nothing(http: Http, kv: Client) -> None:
    Path("tags.mjs").write_text(code_of("javascript", http))
    shell("node tags.mjs")
    assert sorted(json.loads(kv.get("app/tags"))) == ["blue", "green", "red"]
    kv.put("app/tags", "[]", ttl=900)
    shell("node tags.mjs")
    assert kv.ttl("app/tags") is not None


@needs("ccache")
@needs("cc")
def test_ccache_gets_the_result_of_another_machine(http: Http) -> None:
    Path("main.c").write_text("int main(void) { return 0; }\n")
    for machine in ("first", "second"):
        build = f"export CCACHE_DIR=$PWD/{machine}; ccache cc -c main.c; ccache --print-stats"
        statistics = shell(code_of("sh", http) + build).splitlines()
    assert {"remote_storage_hit\t1", "remote_storage_error\t0", "cache_miss\t0"} <= set(statistics)


@pytest.fixture
def proxy(http: Http, tmp_path: Path) -> Iterator[Http]:
    """nginx with gzip, which serves the gateway and an empty page."""
    if NGINX is None:
        pytest.skip("there is no nginx")
    (port,) = free_ports(HOST, 1)
    page = "location / { default_type text/html; return 200 '<p>'; }"
    server = f"server {{ listen {HOST}:{port}; {code_of('nginx', http)} {page} }}"
    with nginx(tmp_path, http=f"access_log off; gzip on; gzip_types *; {server}"):
        yield Http(port)


def test_conditions_and_watches_work_behind_nginx(proxy: Http, kv: Client) -> None:
    kv.put("a", "x" * 1000)
    read = proxy.key("GET", "a", Accept_Encoding="gzip", Host="KV.test", Origin="https://KV.test")
    assert gzip.decompress(read.body) == b"x" * 1000
    assert (etag := read.headers["ETag"]).startswith("W/")
    with proxy.watch("a") as events:
        assert load(events).keys() == {"a"}
        assert [proxy.key("PUT", "a", b"y", If_Match=etag).status for _ in range(2)] == [204, 412]
        assert next(events)[1]["value"] == "y"


@pytest.mark.skipif(find_chromium() is None, reason="there is no chromium (apt: chromium)")
def test_a_page_uses_only_its_own_origin_and_runs_no_value(
    proxy: Http, http: Http, kv: Client
) -> None:
    kv.put("script", "window.ran = true")
    proxy.key("PUT", "page", b"<script>parent.ran = true</script>", Content_Type="text/html")
    body = json.dumps({"put": [{"key": "written", "value": ""}]})
    post = f"/v1/txn', {{method: 'POST', mode: 'no-cors', body: '{body}'}}).catch(() => 0)"
    embed = "document.body.append(Object.assign(document.createElement('{}'), {{{}}}))"
    with Browser(find_chromium()) as browser:
        browser.call("Browser.setDownloadBehavior", behavior="deny")
        page = browser.open(proxy.url)
        page.run(embed.format("iframe", "src: '/v1/kv/page'"))
        for origin in (http.url, proxy.url):
            script = embed.format("script", f"src: '{origin}/v1/kv/script', onload: f, onerror: f")
            assert page.run(f"new Promise(f => {script}).then(event => event.type)") == "error"
        page.run(f"fetch('{http.url}{post}")
        assert not kv.exists("written")

        page.run("new EventSource('/v1/watch?prefix=w').addEventListener('put', e => window.e = e)")
        page.run(f"fetch('{post}")
        page.until("window.e && JSON.parse(e.data).key === 'written'", within_s=120)
        assert page.run("'ran' in window") is False
