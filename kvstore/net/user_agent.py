"""The `user-agent` header, by which a client names itself: "PROGRAM@HOST kvstore/RELEASE".

The header has no process id, because nodes cache decoded headers. Program and host are
percent-encoded. Anybody can send any name, so a name proves nothing.
"""

import os
import re
import socket
import sys
from typing import Final
from urllib.parse import quote, unquote

from kvstore.cluster.levels import RELEASE

USER_AGENT: Final = "user-agent"
NAME_MAX: Final = 64
"""The characters of a program's name, and of its host's, that nodes report."""
AGENT_MAX: Final = 1024
"""The characters of the header that a node keeps."""
_NAMED: Final = re.compile(r"([^@]*)@(\S*) kvstore/\S+")


def user_agent(program: str) -> str:
    """Returns the header of `program` on this machine."""
    names = (
        quote(each[:NAME_MAX], safe=" /:", errors="backslashreplace")
        for each in (program, socket.gethostname())
    )
    return f"{'@'.join(names)} kvstore/{RELEASE}"


def parse_user_agent(header: str) -> tuple[str, str]:
    """Returns the program and the host. The header of another library is a program without host."""
    if found := _NAMED.fullmatch(header):
        return unquote(found[1])[:NAME_MAX], unquote(found[2])[:NAME_MAX]
    return header[:NAME_MAX], ""


def this_program() -> str:
    """Returns the name of the running module or script, without arguments, which may be secret."""
    module = getattr(sys.modules.get("__main__"), "__spec__", None)
    if module is not None and module.name != "__main__":
        return str(module.name).removesuffix(".__main__")
    script = os.path.basename("".join(getattr(sys, "argv", ())[:1]))
    return script if script and not script.startswith("-") else "python"
