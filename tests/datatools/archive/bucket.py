"""A bucket in memory on loopback, with the quirks of services that imitate S3."""

import base64
import hashlib
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from re import findall
from socketserver import BaseServer
from urllib.parse import parse_qs, unquote, urlsplit

import pytest

from kvstore.local.plan import HOST

Response = tuple[int, bytes]


@contextmanager
def serving_s3(server: BaseServer) -> Iterator[None]:
    """Runs `server`, and gives boto3 no settings but those for it."""
    with server, pytest.MonkeyPatch.context() as patch:
        for name in [each for each in os.environ if each.startswith("AWS_")]:
            patch.delenv(name)
        for name, value in {
            "AWS_ENDPOINT_URL": f"http://{HOST}:{server.server_address[1]}",
            "AWS_ACCESS_KEY_ID": "tester",
            "AWS_SECRET_ACCESS_KEY": "only-for-tests",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
            "no_proxy": HOST,
        }.items():
            patch.setenv(name, value)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def error(status: int, code: str) -> Response:
    return status, f"<Error><Code>{code}</Code></Error>".encode()


def md5(data: bytes) -> bytes:
    return hashlib.md5(data, usedforsecurity=False).digest()


@dataclass
class Bucket:
    objects: dict[str, bytes] = field(default_factory=dict)
    tag_form: str = '"{}"'
    """How `If-Match` must spell the ETag."""
    has_conditions: bool = True
    ignored_header: str = ""
    """A condition that the service accepts, and does not check."""
    sorts: bool = True
    obeys_start_after: bool = True
    wants_content_md5: bool = False
    refusals: dict[str, Response] = field(default_factory=dict)
    """The response to every request of an HTTP method."""
    last_signature: str = ""

    def server(self) -> BaseServer:
        bucket, lock = self, threading.Lock()

        class Handler(BaseHTTPRequestHandler):
            def respond(self):
                url = urlsplit(self.path)
                name = unquote(url.path).removeprefix("/bucket").removeprefix("/")
                body = self.rfile.read(int(self.headers["Content-Length"] or 0))
                with lock:
                    status, data = bucket.respond(self.command, name, url.query, self.headers, body)
                self.send_response(status)
                self.send_header("Content-Length", str(len(data)))
                self.send_header("ETag", f'"{md5(data).hex()}"')
                self.end_headers()
                if self.command != "HEAD":
                    self.wfile.write(data)

            do_GET = do_HEAD = do_PUT = do_POST = respond  # noqa: N815

            def log_message(self, *_words):
                pass

        return ThreadingHTTPServer((HOST, 0), Handler)

    def respond(self, method: str, name: str, query: str, headers, body: bytes) -> Response:
        self.last_signature = headers["Authorization"]
        if refusal := self.refusals.get(method):
            return refusal
        if method == "PUT":
            return self._put(name, headers, body)
        if method == "POST":
            return self._delete(headers, body)
        if not name:
            return self._list({key: value for key, (value,) in parse_qs(query).items()})
        return (200, self.objects[name]) if name in self.objects else error(404, "NoSuchKey")

    def _put(self, name: str, headers, body: bytes) -> Response:
        del headers[self.ignored_header]
        wanted, wants_absence = headers["If-Match"], headers["If-None-Match"]
        if (wanted or wants_absence) and not self.has_conditions:
            return error(501, "NotImplemented")
        tag = name in self.objects and self.tag_form.format(md5(self.objects[name]).hex())
        if (wanted and wanted != tag) or (wants_absence and tag):
            return error(412, "PreconditionFailed")
        self.objects[name] = body
        return 200, b""

    def _delete(self, headers, body: bytes) -> Response:
        if (
            self.wants_content_md5
            and headers["Content-MD5"] != base64.b64encode(md5(body)).decode()
        ):
            return error(400, "MissingContentMD5")
        for name in findall("<Key>([^<]*)<", body.decode()):
            self.objects.pop(name, None)
        return 200, b"<DeleteResult/>"

    def _list(self, query: dict[str, str]) -> Response:
        after = query.get("start-after", "") if self.obeys_start_after else ""
        names = [each for each in self.objects if each.startswith(query["prefix"]) and each > after]
        rows = "".join(
            f"<Contents><Key>{name}</Key><Size>{len(self.objects[name])}</Size></Contents>"
            for name in (sorted(names) if self.sorts else names)
        )
        return 200, f"<ListBucketResult>{rows}</ListBucketResult>".encode()
