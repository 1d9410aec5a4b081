"""Third-party programs connect with the same certificate files."""

import asyncio
import shutil
from asyncio.subprocess import PIPE, STDOUT

import pytest

from tests.service.local_server import LocalServer
from tests.support.certs import Certs

NODE_CALL = """
const [address, ca, cert, key] = process.argv.slice(1)
const read = require("fs").readFileSync
const files = {ca: read(ca), cert: read(cert), key: read(key)}
const session = require("http2").connect("https://" + address, files)
const call = session.request({
  ":method": "POST", ":path": "/grpc.health.v1.Health/Check",
  "content-type": "application/grpc", "te": "trailers",
})
call.on("trailers", found => console.log("grpc-status", found["grpc-status"]))
call.on("close", () => session.close())
call.resume()
call.end(Buffer.alloc(5))
"""


async def output_of(*words: object) -> str:
    """Runs a program without input and returns its output. Skips the test if it is missing."""
    if shutil.which(str(words[0])) is None:
        pytest.skip(f"there is no {words[0]} here")
    line = map(str, words)
    process = await asyncio.create_subprocess_exec(*line, stdin=PIPE, stdout=PIPE, stderr=STDOUT)
    async with asyncio.timeout(60):
        out, _ = await process.communicate()
    return out.decode(errors="replace")


async def test_openssl_connects(certs: Certs) -> None:
    async with LocalServer(tls=certs.of("n1")) as door:
        for version, is_taken in (("-tls1_3", True), ("-tls1_2", False)):
            output = await output_of(
                *("openssl", "s_client", "-connect", door.address, "-alpn", "h2", version),
                *("-CAfile", certs.folder / "ca.pem", "-verify_return_error"),
                *("-verify_hostname", "localhost"),
            )
            assert "Verify return code: 0 (ok)" in output
            assert ("ALPN protocol: h2" in output) is is_taken, output


async def test_a_program_in_javascript_makes_a_call(certs: Certs) -> None:
    async with LocalServer(tls=certs.of("n1")) as door:
        files = certs.files("ada")
        output = await output_of(
            "node", "-e", NODE_CALL, door.address, files.ca, files.cert, files.key
        )
    assert output == "grpc-status 0\n"


async def test_a_program_in_go_makes_a_call(certs: Certs) -> None:
    async with LocalServer(tls=certs.of("n1")) as door:
        files = certs.files("ada")
        output = await output_of(
            *("grpcurl", "-cacert", files.ca, "-cert", files.cert, "-key", files.key),
            *(door.address, "grpc.health.v1.Health/Check"),
        )
    assert '"status"' in output
