"""Fills an engine, and reads all that it holds."""

from kvstore.server.storage.engine.engine import Engine

HUGE = 1 << 40


def put_all(engine: Engine, pairs: dict[bytes, bytes]) -> None:
    batch = engine.new_batch()
    for key, value in pairs.items():
        batch.put(key, value)
    engine.write(batch)


def everything(engine: Engine) -> dict[bytes, bytes]:
    page = engine.scan(b"", None, limit=HUGE, bytes_max=HUGE)
    assert not page.more
    return dict(zip(page.keys, page.values, strict=True))
