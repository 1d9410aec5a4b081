"""Tracing on a node needs optional packages, and follows OpenTelemetry's environment variables."""

import subprocess
import sys
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from kvstore.server.node.spans import export_timeout_s, is_export_enabled
from tests.net.http2.support import unused_port


def test_without_opentelemetry_a_tracing_node_reports_what_to_install(tmp_path: Path) -> None:
    script = """
import sys
sys.modules["opentelemetry"] = None  # as if it were not installed
from kvstore.cli.main import main
sys.exit(main())
"""
    address = f"127.0.0.1:{unused_port()}"
    flags = ["serve", "--node-id", "n1", "--listen", address, "--data-dir", str(tmp_path)]
    nodes = ["--initial-nodes", f"n1={address}", "--traces", "on"]
    command = [sys.executable, "-c", script, *flags, *nodes]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ran.returncode == 2
    assert "pip install opentelemetry-sdk" in ran.stderr
    assert "Traceback" not in ran.stderr


@pytest.mark.parametrize(
    ("environ", "exports", "ignored"),
    [
        ({}, True, []),
        ({"OTEL_TRACES_EXPORTER": "", "OTEL_SDK_DISABLED": "1"}, True, []),
        ({"OTEL_TRACES_EXPORTER": "None"}, False, []),
        ({"OTEL_SDK_DISABLED": "TRUE"}, False, []),
        ({"OTEL_TRACES_EXPORTER": "otlp, zipkin"}, True, ["OTEL_TRACES_EXPORTER"]),
        ({"OTEL_EXPORTER_OTLP_PROTOCOL": "grpc"}, True, ["OTEL_EXPORTER_OTLP_PROTOCOL"]),
        (
            {
                "OTEL_EXPORTER_OTLP_PROTOCOL": "grpc",
                "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL": "http/protobuf",
            },
            True,
            [],
        ),
    ],
)
def test_variables_turn_the_export_off_or_are_reported_as_ignored(
    environ: dict[str, str], exports: bool, ignored: list[str]
) -> None:
    with capture_logs() as logs:
        assert is_export_enabled(environ) is exports
    assert [each["name"] for each in logs] == ignored


@pytest.mark.parametrize(("value", "seconds"), [("2500", 2.5), ("", 10), ("soon", 10), ("-1", 10)])
def test_the_timeout_of_an_export_is_in_milliseconds(value: str, seconds: float) -> None:
    assert export_timeout_s({"OTEL_EXPORTER_OTLP_TIMEOUT": value}) == seconds
