"""Python runs this at the start of each process of the test, because it is on PYTHONPATH."""

import sys
from importlib import import_module

import census_probe

LOWERED_LIMITS = {
    "serve": {
        "server.storage.state.sessions.SESSIONS_MAX": 16,
        "server.replica.watch.recent_changes.REVISIONS": 8,
        "server.storage.engine.rocks_engine._DELETED_MAX": 8,
        "server.storage.engine.rocks_engine._INFO_LOG_BYTES_MAX": 32 << 10,
        "server.storage.engine.rocks_engine._MANIFEST_BYTES_MAX": 16 << 10,
        "server.storage.apply.header_cache._ENTRY_BYTES": 2 << 20,  # so few entries fill the cache
    },
    "redis": {
        "gateways.redis.scripting.limits.CACHED_BYTES_MAX": 2000,
        "gateways.redis.tree.cache._ROOTS_MAX": 4,
        "gateways.redis.tree.cache._OBJECT_BYTES": 128 << 10,  # likewise
        "gateways.redis.core.recent.CACHE_BYTES": 2000,
        "gateways.redis.server.session.HELD_SCRIPTS_MAX": 4,
    },
    "http": {"gateways.http.limits.TOKENS_MAX": 3},
    "backup": {},
    "mirror": {},
}
"""By command, the limits that a run would not reach. Lowered, they apply from its first days on."""

_words = sys.orig_argv
_command = _words[_words.index("kvstore") + 1] if "kvstore" in _words[:-1] else None
if _command in LOWERED_LIMITS:
    for _path, _value in LOWERED_LIMITS[_command].items():
        _module, _, _name = f"kvstore.{_path}".rpartition(".")
        if not hasattr(import_module(_module), _name):
            sys.exit(f"{_module} has no {_name}")
        setattr(sys.modules[_module], _name, _value)
    census_probe.answer_in_background()
