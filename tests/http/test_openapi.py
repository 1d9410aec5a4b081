"""schemathesis finds no server error, and no response that the document does not describe."""

import subprocess
import sys
from pathlib import Path

import pytest

from kvstore.local.plan import HOST
from tests.http.support import Http

pytestmark = pytest.mark.process

CHECKS = (
    "not_a_server_error,status_code_conformance,content_type_conformance,"
    "response_headers_conformance,response_schema_conformance,unsupported_method"
)
LONG = [pytest.mark.chaos, pytest.mark.timeout(1800)]


@pytest.mark.parametrize(
    ("phases", "examples"), [("fuzzing", 8), pytest.param("coverage,fuzzing", 200, marks=LONG)]
)
def test_generated_requests_get_documented_responses(
    http: Http, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, phases: str, examples: int
) -> None:
    monkeypatch.setenv("no_proxy", HOST)
    command = [
        *(Path(sys.executable).with_name("schemathesis"), "run", f"{http.url}/openapi.json"),
        *("--seed=1", f"--phases={phases}", f"--max-examples={examples}", f"--checks={CHECKS}"),
        *("--suppress-health-check=all", "--request-timeout=120"),
        "--generation-with-security-parameters=false",  # random tokens would all get 401
        "--exclude-path=/v1/watch",  # its response never ends
    ]
    finished = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert finished.returncode == 0, finished.stdout + finished.stderr
    assert "Tested: 11" in finished.stdout


def test_no_response_to_head_promises_a_body(http: Http) -> None:
    paths = http("GET", "/openapi.json").json["paths"].values()
    heads = [path["head"]["responses"] for path in paths if "head" in path]
    assert sum("404" in responses for responses in heads) == 2
    assert not any(each.keys() & {"content", "$ref"} for head in heads for each in head.values())
