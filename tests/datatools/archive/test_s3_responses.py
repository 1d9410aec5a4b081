"""Broken and unusual responses of an object store, which a stand-in on loopback gives."""

import asyncio
from http.server import BaseHTTPRequestHandler, HTTPServer
from unittest.mock import Mock

import pytest
from botocore.response import StreamingBody
from urllib3.exceptions import SSLError

from kvstore.datatools.archive.failures import failure_of
from kvstore.datatools.archive.s3 import S3Store
from kvstore.errors import ConfigurationError, KVStoreError
from kvstore.local.plan import HOST
from tests.datatools.archive.bucket import Bucket, error, serving_s3
from tests.datatools.archive.conftest import await_mark, eventually, recording_into, state_at

URL = "s3://bucket/shop"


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

    with serving_s3(HTTPServer((HOST, 0), Handler)):
        yield queue


@pytest.fixture
def bucket():
    with serving_s3((bucket := Bucket()).server()):
        yield bucket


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


@pytest.mark.parametrize("name", ["bucket", "bucket--usw2-az1--x-s3"])
def test_a_bucket_that_lists_unsorted_is_refused(responses, name):
    responses.append(listing("bases/2", "bases/1"))
    with S3Store(f"s3://{name}") as store, pytest.raises(ConfigurationError, match="in order"):
        list(store.files("bases"))


@pytest.mark.parametrize("tag_form", ['"{}"', "{}"])
def test_only_the_version_that_was_read_is_replaced(bucket, tag_form):
    bucket.tag_form = tag_form
    with S3Store(URL) as store:
        store.replace("head", b"1", None)
        _data, tag = store.read_tagged("head", 1)
        store.replace("head", b"2", tag)
        for outdated in (tag, None):
            with pytest.raises(OSError, match="another request has changed it"):
                store.replace("head", b"3", outdated)
    assert bucket.objects == {"shop/head": b"2"}


def test_an_empty_bucket_that_would_list_unsorted_is_refused(bucket):
    bucket.sorts = False
    with S3Store(URL) as store, pytest.raises(ConfigurationError, match="in order"):
        store.probe_listing()


def test_aws_region_takes_precedence_as_in_the_aws_cli(bucket, monkeypatch):
    monkeypatch.setenv("AWS_DEFAULT_REGION", "us-west-1")
    for region in ("us-west-1", "eu-north-1"):
        with S3Store(URL) as store:
            store.has("head")
        assert f"/{region}/s3/" in bucket.last_signature
        monkeypatch.setenv("AWS_REGION", "eu-north-1")


def test_renewed_keys_in_the_credentials_file_are_used_after_a_refusal(
    bucket, monkeypatch, tmp_path
):
    def issue(key):
        file.write_text(f"[default]\naws_access_key_id = {key}\naws_secret_access_key = secret\n")

    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(file := tmp_path / "credentials"))
    issue("expired")
    with S3Store(URL) as store:
        bucket.refusals["PUT"] = error(403, "InvalidAccessKeyId")
        for change in (file.unlink, lambda: issue("renewed")):  # for a while, there are no keys
            change()
            with pytest.raises(KVStoreError, match="access denied"):
                store.replace("head", b"1", None)
        bucket.refusals.clear()
        store.replace("head", b"1", None)
    assert "Credential=renewed/" in bucket.last_signature


@pytest.mark.process
async def test_a_backup_restarts_and_deletes_old_files_despite_the_quirks_of_ceph_and_minio(
    bucket, clusters, source, tmp_path
):
    bucket.tag_form, bucket.wants_content_md5 = "{}", True
    async with recording_into(clusters[0], S3Store(URL)):
        pass
    lasting = ("head.json", "keep-seconds.txt", "users", "users.json")
    first = {name for name in bucket.objects if name.split("/")[1] not in lasting}
    async with recording_into(clusters[0], S3Store(URL), keep_s=1):
        source.put("after the restart", "1")
        await eventually(
            lambda: source.increment("count") and first.isdisjoint(bucket.objects.copy())
        )
        await asyncio.to_thread(await_mark, URL, source)
    assert state_at(URL, None, tmp_path / "state") == dict(source.scan())


@pytest.mark.process
@pytest.mark.parametrize(
    ("quirk", "value", "reason"),
    [
        ("has_conditions", False, "does not support"),
        ("tag_form", "W/{}", "needs a service with conditional writes"),
        ("ignored_header", "If-Match", "ignores the condition of a write"),
        ("ignored_header", "If-None-Match", "ignores the condition of a write"),
        ("sorts", False, "does not list its objects in order"),
        ("obeys_start_after", False, "does not list its objects in order"),
    ],
)
def test_a_service_that_lacks_a_feature_is_refused_at_the_first_start(
    bucket, command, at_source, quirk, value, reason
):
    setattr(bucket, quirk, value)
    refused = command("backup", "--continuous", URL, *at_source)
    assert (refused.code, reason in refused.err) == (2, True)
    assert not any(name.endswith(".increment") for name in bucket.objects)


@pytest.mark.process
async def test_a_backup_that_may_not_delete_says_so_from_its_start_and_goes_on(
    bucket, clusters, source, capsys
):
    bucket.refusals["POST"] = error(403, "AccessDenied")
    async with recording_into(clusters[0], S3Store(URL)) as (_kv, recorder):
        await eventually(lambda: ("retention", "storage_denied") in recorder.metrics().failing)
        bucket.refusals.clear()
        await eventually(lambda: not recorder.metrics().failing)
    assert "retention failed, and will be tried again: s3://" in capsys.readouterr().out
    assert not any("probe" in name for name in bucket.objects)


@pytest.mark.parametrize(
    ("status", "code", "cause"),
    [
        (403, "InvalidAccessKeyId", "storage_denied"),
        (400, "ExpiredToken", "storage_denied"),
        (403, "QuotaExceeded", "storage_full"),
        (507, "XMinioStorageFull", "storage_full"),
        (404, "NoSuchBucket", "storage"),
    ],
)
def test_a_refusal_of_the_service_has_its_cause(bucket, status, code, cause):
    bucket.refusals["PUT"] = error(status, code)
    with S3Store(URL) as store, pytest.raises((OSError, KVStoreError)) as refusal:
        store.replace("head", b"1", None)
    assert failure_of(refusal.value) == cause
