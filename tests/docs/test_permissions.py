"""docs/operate/security.md lists the permission that the nodes require for each RPC."""

import re
from pathlib import Path

from kvstore.server.service.auth.permissions import REQUIRED_CALLERS

PAGE = Path(__file__).parents[2] / "docs" / "operate" / "security.md"


def test_the_page_lists_every_rpc_with_its_required_permission() -> None:
    rows = re.findall(r"^\| ([^|`]+) \| (`\w+\.[\w*]+`.*) \|$", PAGE.read_text(), re.MULTILINE)
    documented = {
        (call, need) for need, calls in rows for call in re.findall(r"`(\w+\.[\w*]+)`", calls)
    }
    assert documented == {
        (re.sub(r"^KV/.*", "KV/*", path.rpartition(".")[2]).replace("/", "."), need.value)
        for path, need in REQUIRED_CALLERS.items()
    }
