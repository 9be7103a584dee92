"""Draws workflows as Python source, and edits them as a programmer would. `source_edits` deploys them.

Each call has an *effect*, which an edit keeps when it renames, moves or replaces the step.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from random import Random

FITTING = (
    "change arguments",
    "add",
    "add, result passed on",
    "add behind patched",
    "drop with its line",
    "make concurrent",
    "replace behind patched",
)
"""The edits whose rollout blocks no run."""

HARMLESS = (*FITTING, "add a gate", "drop", "move", "drop, and add another")
"""The edits that would repeat no effect, even without a guard."""

RENAMINGS = ("rename", "rename and change", "rename and move", "rename, move and change", "try another way first")
RENUMBERINGS = ("count from 1", "count from 0")
"""The edits that give a recorded name to other work, which no guard can see."""

KINDS = (*HARMLESS, *RENAMINGS, *RENUMBERINGS, "add to a loop", "several")

LOOP_ITEMS = "abc"
SECONDS = (0, 0.05, 0.5, 1.5)


@dataclass(eq=False)
class Part:
    """One statement.

    Attributes:
        use: What the code does with a call's result: nothing, "passed on", or "gate", which tests it.
        offset: The number from which a loop counts the names of its steps.
        blocks: The blocks of statements inside it.
    """

    kind: str
    name: str = ""
    effect: str = ""
    seconds: float = 0
    function: str = "work"
    argument: int = 0
    use: str = ""
    fails: bool = False
    offset: int = 0
    blocks: list[Block] = field(default_factory=lambda: [])


type Block = list[Part]


def places(block: Block, around: tuple[str, ...] = ()) -> Iterator[tuple[Block, int, tuple[str, ...]]]:
    """Yield each statement as its block and its index there, with the kinds of the statements around it."""
    for index, part in enumerate(block):
        yield block, index, around
        for number, inner in enumerate(part.blocks):
            yield from places(inner, (*around, "undo" if part.kind == "saga" and number else part.kind))


def certain_effects(program: Block) -> set[str]:
    """Return the effects that each run must have had when it is done."""
    effects: set[str] = set()
    for block, index, around in places(program):
        part = block[index]
        if part.kind == "call" and set(around) <= {"loop", "gather"}:
            effects.update([f"{part.effect} {item}" for item in LOOP_ITEMS] if "loop" in around else [part.effect])
    return effects


class Author:
    """Draws one workflow, and edits it. No two statements get the same name."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._names = (f"s{number}" for number in itertools.count())

    def draw(self) -> Block:
        return [self._call(), *self._block(2, 3), self._wait(), *self._block(2, 3), self._wait(), self._call()]

    def _call(self, *, fails: bool = False) -> Part:
        name = next(self._names)
        function = self._rng.choice(["work", "work", "self._method"])
        seconds = self._rng.choice(SECONDS) / (1 if function == "work" else 10)
        use = self._rng.choice(["", "", "passed on", "gate"])
        return Part("call", name, name, seconds, function, use=use, fails=fails)

    def _wait(self) -> Part:
        return Part(self._rng.choice(["sleep", "until"]), next(self._names), seconds=self._rng.choice([8, 15, 25]))

    def _block(self, depth: int, size: int, *, in_loop: bool = False) -> Block:
        return [self._part(depth, in_loop=in_loop) for _ in range(self._rng.randint(1, size))]

    def _part(self, depth: int, *, in_loop: bool) -> Part:
        rng = self._rng
        weights = {"call": 50, "wait": 16, "loop": 8, "gather": 8, "race": 4, "timeout": 4, "saga": 8}
        [kind] = rng.choices(list(weights), list(weights.values()))
        if kind == "wait":
            return self._wait()
        if kind == "call" or not depth or (kind == "loop" and in_loop):
            return self._call()
        if kind == "loop":
            body = [self._call(), *self._block(0, 1, in_loop=True), replace(self._wait(), seconds=6)]
            return Part(kind, offset=rng.randint(0, 1), blocks=[body])
        body = self._block(depth - 1, 2, in_loop=in_loop)
        if kind == "timeout":
            return Part(kind, seconds=rng.choice([0.3, 2, 10]), blocks=[body])
        if kind == "saga":
            return Part(kind, blocks=[[*body, self._call(fails=rng.random() < 0.3)], [replace(self._call(), use="")]])
        return Part(kind, next(self._names), blocks=[body, self._block(depth - 1, 2, in_loop=in_loop)])

    def edit(self, program: Block, kind: str) -> bool:
        """Make an edit at a random place, whether or not a run has passed it. Return False if there is no place."""
        rng = self._rng
        if kind == "several":
            return all(self.edit(program, one) for one in rng.sample(HARMLESS + RENAMINGS, rng.choice([2, 3])))
        if kind in RENUMBERINGS:
            offset = int(kind[-1])
            parts = (block[index] for block, index, _ in places(program))
            loop = next((part for part in parts if part.kind == "loop" and part.offset != offset), None)
            if loop is not None:
                loop.offset = offset
            return loop is not None
        found = [(block, index) for block, index, around in places(program) if _suits(kind, block, index, around)]
        if found:
            self._edit_at(program, kind, *rng.choice(found))
        return bool(found)

    def _edit_at(self, program: Block, kind: str, block: Block, index: int) -> None:
        rng = self._rng
        old = block[index]
        fresh = next(self._names)
        added = Part("call", fresh, fresh, rng.choice(SECONDS))
        match kind:
            case "add" | "add to a loop":
                block.insert(index, added)
            case "add, result passed on":
                block.insert(index, replace(added, use="passed on"))
            case "add a gate":
                block.insert(index, replace(added, use="gate"))
            case "add behind patched":
                block.insert(index, Part("patched", fresh, blocks=[[added], []]))
            case "replace behind patched":
                block[index] = Part("patched", fresh, blocks=[[replace(old, name=fresh, function="other_work")], [old]])
            case "try another way first":
                block[index] = replace(added, kind="first", effect=old.effect, function="other_work", blocks=[[old]])
            case "drop with its line":
                block[index] = Part("known", old.name)
            case "drop":
                del block[index]
            case "drop, and add another":
                del block[index]
                program.insert(rng.randrange(len(program) + 1), added)
            case "make concurrent":
                index = min(index, len(block) - 2)
                block[index : index + 2] = [Part("gather", fresh, blocks=[[block[index]], [block[index + 1]]])]
            case _:
                del block[index]
                if "move" in kind:
                    index = rng.choice([other for other in range(len(block) + 1) if other != index])
                name = fresh if "rename" in kind else old.name
                block.insert(index, replace(old, name=name, argument=old.argument + ("change" in kind)))


def _suits(kind: str, block: Block, index: int, around: tuple[str, ...]) -> bool:
    """Return whether an edit of this kind can be made at a statement."""
    part = block[index]
    kinds = ("call", "sleep", "until") if kind.startswith(("add", "drop")) else ("call",)
    if part.kind not in kinds or part.fails or "undo" in around:
        return False
    if kind.startswith(("add", "try")) and "patched" not in kind:
        return ("loop" in around) == (kind == "add to a loop")
    return len(block) > 1 or ("move" not in kind and "concurrent" not in kind)


def source(program: Block, first_lines: tuple[str, ...] = ()) -> str:
    """Return the text of the function ``flow(self, c)``, whose arguments are the actor and its context."""
    head = [f"    {line}" for line in (*first_lines, "kept = [None]")]
    return "\n".join(["async def flow(self, c):", *head, *_indented(program, in_loop=False)])


def _indented(block: Block, *, in_loop: bool) -> list[str]:
    lines = [line for part in block for line in _lines_of(part, in_loop=in_loop)]
    return [f"    {line}" for line in lines or ["pass"]]


def _lines_of(part: Part, *, in_loop: bool) -> list[str]:
    name = f'f"{part.name} {{number}}"' if in_loop else repr(part.name)
    effect = f'f"{part.effect} {{item}}"' if in_loop else repr(part.effect)
    step = f"await c.step({name}, {part.function}, c, {effect}, {part.seconds}, {part.fails}, {part.argument}, kept[0])"
    blocks = [_indented(block, in_loop=in_loop or part.kind == "loop") for block in part.blocks]
    match part.kind:
        case "call" if part.use == "gate":
            return [f'if not ({step})["ok"]:', "    raise Declined"]
        case "call":
            return [f'kept[0] = ({step})["id"]' if part.use else step]
        case "first":
            return [f'if not ({step})["ok"]:', *blocks[0]]
        case "known":
            return [f"c.is_recorded({name})"]
        case "sleep":
            return [f"await c.sleep({part.seconds}, name={name})"]
        case "until":
            return [f"await c.until(lambda: False, {part.seconds}, name={name})"]
        case "loop":
            return [f"for number, item in enumerate({LOOP_ITEMS!r}, {part.offset}):", *blocks[0]]
        case "timeout":
            limited = [f"    async with asyncio.timeout({part.seconds}):", *(f"    {line}" for line in blocks[0])]
            return ["with contextlib.suppress(TimeoutError):", *limited]
        case "saga":
            reraise = ["    if isinstance(error, RunCancelled):", "        raise"]
            return ["try:", *blocks[0], "except (Declined, RunCancelled) as error:", *blocks[1], *reraise]
        case "patched":
            return [f"if await c.patched({name}):", *blocks[0], "else:", *blocks[1]]
        case _:
            join = "asyncio.gather" if part.kind == "gather" else "race"
            branches = [f"async def {part.name}_0():", *blocks[0], f"async def {part.name}_1():", *blocks[1]]
            return [*branches, f"await {join}({part.name}_0(), {part.name}_1())"]
