"""A real nginx on loopback, with all its files in one folder."""

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
STREAM_MODULE = Path("/usr/lib/nginx/modules/ngx_stream_module.so")


@contextmanager
def nginx(folder: Path, *, http: str = "", stream: str = "") -> Iterator[None]:
    """Runs nginx with these contents of its `http` and `stream` blocks."""
    assert NGINX is not None
    pid, errors, config = folder / "nginx.pid", folder / "errors.log", folder / "nginx.conf"
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    parts = [
        f"load_module {STREAM_MODULE};" if stream else "",
        f"daemon off; master_process off; pid {pid}; error_log {errors}; events {{}}",
        f"stream {{ {stream} }}" if stream else "",
        "http {",
        *(f"{kind}_temp_path {folder / kind};" for kind in kinds),
        http or "access_log off;",
        "}",
    ]
    config.write_text("\n".join(parts))
    server = subprocess.Popen([NGINX, "-e", errors, "-c", config])
    try:
        while not pid.exists():  # nginx writes its pid file once it listens
            assert server.poll() is None, errors.read_text()
            time.sleep(0.01)
        yield
    finally:
        server.kill()
        server.wait()
