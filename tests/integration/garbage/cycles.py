"""Finds the objects that only the garbage collector would free, and describes the cycles that keep them."""

from __future__ import annotations

import gc
import types
from collections import Counter, deque


def collect_cycles() -> list[str]:
    """Run a collection, and return a line for each kind of cycle that it has found. No garbage gives no line."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        gc.collect()
    finally:
        gc.set_debug(0)
    garbage = {id(each): each for each in gc.garbage}
    gc.garbage.clear()
    if not garbage:
        return []

    edges = {key: [id(to) for to in gc.get_referents(each) if id(to) in garbage] for key, each in garbage.items()}
    kinds: Counter[str] = Counter()
    cycles = [cycle for key in garbage if (cycle := _shortest_cycle(key, edges))]
    explained: set[int] = set()
    for cycle in sorted(cycles, key=len):
        if explained.isdisjoint(cycle):  # Most longer cycles are only detours of a short one.
            explained.update(cycle)
            names = [_describe(garbage[member]) for member in cycle]
            kinds[" -> ".join(name for name in names if name != "traceback")] += 1
    return [f"{len(garbage)} objects", *(f"{count} x {kind}" for kind, count in kinds.items())]


def _shortest_cycle(start: int, edges: dict[int, list[int]]) -> list[int]:
    """Return the shortest path from an object back to itself, or nothing if it is only held by a cycle."""
    paths = deque([[start]])
    seen = {start}
    while paths:
        path = paths.popleft()
        for following in edges[path[-1]]:
            if following == start:
                return path
            if following not in seen:
                seen.add(following)
                paths.append([*path, following])
    return []


def _describe(value: object) -> str:
    if isinstance(value, types.FrameType):
        return f"frame of {value.f_code.co_qualname}"
    if isinstance(value, types.FunctionType | types.MethodType | types.CoroutineType):
        return value.__qualname__
    return type(value).__name__
