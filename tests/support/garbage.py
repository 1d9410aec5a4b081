"""Finds values that only the garbage collector would free. Use `without_collections` with it."""

import gc

VALUE = bytes(range(256)) * 40


def holders_of_values_in_garbage() -> set[str]:
    """Returns the types in the garbage, if it has a value at least as large as VALUE."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        gc.collect()
        # A tuple or dict of plain values is not tracked, so look one level further.
        held = gc.get_referents(*gc.garbage)
        held += gc.get_referents(*(each for each in held if not gc.is_tracked(each)))
        if not any(isinstance(each, bytes) and len(each) >= len(VALUE) for each in held):
            return set()
        return {type(each).__name__ for each in gc.garbage}
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
