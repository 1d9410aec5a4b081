"""Broken and unusual responses of an object store, which a stand-in on loopback gives."""

from __future__ import annotations

import os
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from unittest.mock import Mock

import pytest
from botocore.response import StreamingBody
from urllib3.exceptions import SSLError

from kvstore.datatools.archive.s3 import S3Store
from kvstore.errors import ConfigurationError
from kvstore.local.plan import HOST


@pytest.fixture
def responses(monkeypatch):
    """The next responses: a body, and how many of its bytes are sent."""
    queue: list[tuple[bytes, int | None]] = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            body, sent = queue.pop(0)
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.send_header("ETag", "tag")
            self.end_headers()
            self.wfile.write(body[:sent])

    with HTTPServer((HOST, 0), Handler) as server:
        for name in [each for each in os.environ if each.startswith("AWS_")]:
            monkeypatch.delenv(name)
        for name, value in {
            "AWS_ENDPOINT_URL": f"http://{HOST}:{server.server_port}",
            "AWS_ACCESS_KEY_ID": "tester",
            "AWS_SECRET_ACCESS_KEY": "only-for-tests",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
            "no_proxy": HOST,
        }.items():
            monkeypatch.setenv(name, value)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield queue
        server.shutdown()


def listing(*keys: str, between: str = "") -> tuple[bytes, None]:
    rows = between.join(f"<Contents><Key>{key}</Key><Size>7</Size></Contents>" for key in keys)
    body = f"<ListBucketResult>{rows}<EncodingType>url</EncodingType></ListBucketResult>"
    return body.encode(), None


def test_a_download_that_is_cut_is_repeated_and_is_never_a_short_file(responses):
    responses += [(b"the head", 3), (b"the head", None), *[(b"the head", 3)] * 3]
    with S3Store("s3://bucket") as store:
        assert store.read_tagged("head.json", 100) == (b"the head", "tag")
        with pytest.raises(OSError, match="s3://bucket/head"):
            store.read_tagged("head.json", 100)


def test_a_tls_error_within_a_body_is_a_failure_that_may_pass(responses, monkeypatch):
    responses += [(b"data", None)] * 5
    reads = [SSLError(), b"data", *[SSLError()] * 3]
    monkeypatch.setattr(StreamingBody, "read", Mock(side_effect=reads))
    with S3Store("s3://bucket") as store:
        assert store.open("file").read() == b"data"
        with pytest.raises(OSError, match="s3://bucket/file"):
            store.open("file")


@pytest.mark.parametrize("between", ["", "\n"])
def test_the_keys_of_a_listing_are_decoded(responses, between):
    responses.append(listing("a+b/bases/1", "a+b%2Fbases/2", between=between))
    with S3Store("s3://bucket/a b") as store:
        assert list(store.files("bases")) == [("bases/1", 7), ("bases/2", 7)]


@pytest.mark.parametrize("bucket", ["bucket", "bucket--usw2-az1--x-s3"])
def test_a_bucket_that_lists_unsorted_is_refused(responses, bucket):
    responses.append(listing("bases/2", "bases/1"))
    with S3Store(f"s3://{bucket}") as store, pytest.raises(ConfigurationError, match="in order"):
        list(store.files("bases"))
