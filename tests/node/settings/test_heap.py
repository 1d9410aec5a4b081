"""Freed memory goes back to the system only when a node nears its budget."""

from __future__ import annotations

from types import SimpleNamespace

from kvstore.node.settings import heap


def test_the_heap_is_trimmed_near_the_budget_and_again_only_after_growth(monkeypatch):
    trimmed_at, resident = [], 0
    library = SimpleNamespace(malloc_trim=lambda _pad: trimmed_at.append(resident))
    monkeypatch.setattr(heap.ctypes, "CDLL", lambda _name: library)
    monkeypatch.setattr(heap, "resident_bytes", lambda: resident)
    trimmer = heap.HeapTrimmer(800)
    for size in (100, 500, 510, 600, 620, 300, 520):
        resident = size
        trimmer.trim_if_grown()
    assert trimmed_at == [510, 620, 520]
