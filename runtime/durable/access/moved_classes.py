"""Refuses a class or job that seems to have left its data behind under another name.

Without ``name=`` it is stored under its *default name*, ``module:qualname``. After a move or a rename it would start
empty, and its first save would split its data for good. So a name that is new to the store is compared with those that
have data. A *former name* is one with the same qualname in another module, or one that its module no longer defines.

A name that has passed gets a row of its own, its *mark*. So the store is searched once for each new name, and a name is
never refused later because a neighbour was removed.

Adding ``name=`` changes the stored name too. A former name is then the default name, or one with the same qualname in
another module. Most new classes are named, so such a class gets a mark only if the search was long.

In the default store that projects share, a name that another project has claimed is no former name. One that nobody has
claimed may be of a project that has yet to run. A likeness to it refuses the classes with which a project first comes,
because it had no chance to claim their former names. For a later class it only causes a warning.
"""

import sys
import uuid
from collections.abc import Iterable
from typing import Any

from ringcast.errors import ConfigError
from ringcast.logger import get_logger

from ....actors.actor import ActorType, imported_type
from ....actors.job_target import SCHEDULE, has_default_name, is_job_class
from ....actors.naming import MAIN_MODULES, main_module_name
from ...activation.placement.class_names import by_value_class, stored_name
from ...activation.placement.traits import traits_of
from ...stores import Claim, IndexStore
from ...stores.interfaces import RECEIPT
from ..rows.ledger_rows import LEDGER_CLASS, WITH_OPEN_JOBS, function_of_row
from ..rows.row_format import is_only_head
from ..rows.row_items import ONLY_FAILED
from ..rows.row_names import actor_of_row, class_of_row, row_id
from ..rows.row_owners import ProjectClaims
from . import scan

MARK = "ringcast:name"
"""The class name of the marks, whose key is the name that has passed."""

_RECORDS_OF_NAMES = MARK, "ringcast:use", LEDGER_CLASS
"""The rows that show by their key that a node has hosted a class. For the second, see `server_use`."""

_ROWS_AT_ONCE = 16

_LONG_SEARCH = 1000
"""The rows after which a search is worth a mark."""


def _is_unnamed(actor: ActorType) -> bool:
    """Return whether the name of a durable class's rows changes when its code moves."""
    return actor.options.name is None or has_default_name(actor.cls)


def _default_name(actor: ActorType) -> str:
    """Return the name that a class with ``name=`` would have without it."""
    defined = getattr(actor.cls, "__ringcast_job__", actor.cls)
    module = defined.__module__
    if module in MAIN_MODULES:
        module = main_module_name() or "__main__"
    return f"{module}:{getattr(defined, '__qualname__', '')}"


def _may_have_had(actor: ActorType, stored: str) -> bool:
    """Return whether a class may once have had another name."""
    name = stored_name(actor)
    if _is_unnamed(actor):
        return may_be_former(stored, name)
    default = _default_name(actor)
    if stored == default:
        return stored != name and not _is_taken(stored)
    if ":" in name:  # With a default name, a class declines the data of a similar one. It keeps that when it moves.
        return False
    return stored.partition(":")[2] == default.partition(":")[2] and may_be_former(stored, default)


class StoredNames:
    """What the rows of a store show about the names of classes.

    Attributes:
        seen: The names under which the store has any row, or a mark.
        with_data: The names that have data to lose, each with whether that may be a job's.
    """

    def __init__(self, claims: ProjectClaims | None = None) -> None:
        """`claims` are needed if projects share the store."""
        self._claims = claims
        self.seen: set[str] = set()
        self.with_data: dict[str, bool] = {}

    def add(self, row: str, payload: bytes | None, due: float | None) -> None:
        """Take note of a row."""
        name, key = actor_of_row(row) or (class_of_row(row), None)
        self.seen.add(key if name in _RECORDS_OF_NAMES and isinstance(key, str) else name)
        if payload is None or name in self.with_data:
            return
        if name == LEDGER_CLASS:
            if payload == WITH_OPEN_JOBS and isinstance(key, str):
                self.with_data.setdefault(key, True)
        elif is_only_head(payload):
            if due != ONLY_FAILED:  # A failed job has ended.
                self.with_data[name] = True
        elif key != SCHEDULE:  # A job has no state, apart from its schedule, which the new name starts again.
            self.with_data[name] = False

    def former_names(self, actor: ActorType) -> list[str]:
        """Return the names with data that a class may have had. There are none if the store knows its own."""
        if stored_name(actor) in self.seen or not traits_of(actor.name).has_own_rows:
            return []
        is_job = is_job_class(actor.cls)
        fitting = {name for name, may_be_job in self.with_data.items() if may_be_job or not is_job}
        if self._claims is not None:
            fitting -= self._claims.of_others
        return sorted(name for name in fitting if _may_have_had(actor, name))

    def refusal(self, actor: ActorType) -> tuple[str, str] | None:
        """Return why a class must not use the store, and what to do. Return None if it may."""
        name = stored_name(actor)
        former = self.former_names(actor)
        claims = self._claims
        if claims is not None and claims.is_later(name):
            former = [one for one in former if one in claims.own or one == _default_name(actor)]
        if not former:
            return None

        is_job = is_job_class(actor.cls)
        what, keyword = ("job", "@job(name={!r})") if is_job else ("class", "the class keyword name={!r}")
        names = " and ".join(former)
        keywords = " or ".join(map(keyword.format, former))
        if _is_unnamed(actor):
            return (
                f"the {what} {name} has no name and no stored data, but the store has data of {names}, "
                "which the code no longer defines",
                f"If it was moved or renamed, keep its data with {keywords}. "
                f"If it is a new {what}, start it empty with {keyword.format(name)}.",
            )
        was = "was" if former == [_default_name(actor)] else "may have been"
        return (
            f"the {what} {name} has no stored data, but the store has data of {names}, "
            f"as it {was} called before it had a name",
            f"Keep that data with {keywords}, which stays valid wherever the code moves. "
            f"To start it empty instead, also rename the {'function' if is_job else 'class'} in the code.",
        )


class NameCheck:
    """Checks the classes of one node against its store, each once."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._refusals: dict[str, tuple[str, str] | None] = {}

    async def require_data_at_hand(
        self, store: IndexStore, actors: Iterable[ActorType], claims: ProjectClaims | None
    ) -> None:
        """Raise `ConfigError` if one of these classes may have left data behind, or `StoreError` if the store fails."""
        own = {stored_name(actor): actor for actor in actors if traits_of(actor.name).has_own_rows}
        if unchecked := {name: actor for name, actor in own.items() if name not in self._refusals}:
            await self._check(store, unchecked, StoredNames(claims))

        refusals = [refusal for name in own if (refusal := self._refusals[name]) is not None]
        if refusals:
            raise ConfigError(" Also, ".join(f"{cause}. {remedy}" for cause, remedy in refusals).removesuffix("."))

    async def _check(self, store: IndexStore, actors: dict[str, ActorType], names: StoredNames) -> None:
        records = [row_id(kind, name) for kind in _RECORDS_OF_NAMES for name in actors]
        for row in await store.read_rows(records, RECEIPT):
            names.add(row.id, None, None)
        unmarked = {name: actors[name] for name in sorted(actors.keys() - names.seen)}
        searched = await _search(store, unmarked, names) if unmarked else 0

        refusals = {name: names.refusal(actor) for name, actor in actors.items()}
        for name, actor in unmarked.items():
            if refusals[name] is not None:
                continue
            unclaimed = names.former_names(actor)
            if _is_unnamed(actor) or unclaimed or searched > _LONG_SEARCH:  # A claim is enough to make a row.
                await store.claim(Claim(row_id(MARK, name), uuid.uuid4().hex, 0, self._node))
            if unclaimed:
                get_logger("ringcast").warning(
                    "a class or job starts empty beside data that no project has claimed; "
                    "if that is its own, keep it by setting name= to the name in `unclaimed`",
                    node=self._node,
                    actor_class=name,
                    unclaimed=unclaimed,
                )
        self._refusals |= refusals


async def _search(store: IndexStore, wanted: dict[str, ActorType], names: StoredNames) -> int:
    """Go through the rows until each wanted name was seen, and return how many that took.

    Only those under a possible former name are read.
    """
    is_candidate: dict[str, bool] = {}
    count = 0
    async for page in scan.heads(store, "["):  # The name of every actor's row is a JSON array.
        count += len(page)
        candidates: list[str] = []
        for row, _, _, _, size in page:
            name = class_of_row(row)
            if name == LEDGER_CLASS:
                name = function_of_row(row) or name
            names.seen.add(name)
            if name not in is_candidate:
                is_candidate[name] = any(_may_have_had(actor, name) for actor in wanted.values())
            if size and is_candidate[name]:
                candidates.append(row)
        if names.seen.issuperset(wanted):
            break
        await _read_until_data(store, candidates, names)
    return count


async def _read_until_data(store: IndexStore, rows: list[str], names: StoredNames) -> None:
    """Read these rows, apart from those whose class is already known to have data."""
    while rows := [row for row in rows if class_of_row(row) not in names.with_data]:
        for found in await store.read_rows(rows[:_ROWS_AT_ONCE], RECEIPT):
            names.add(found.id, found.payload, found.due)
        del rows[:_ROWS_AT_ONCE]


def may_be_former(stored: str, name: str) -> bool:
    """Return whether the class with the default name `name` may once have had the name `stored`."""
    stored_module, _, stored_qualname = stored.partition(":")
    module, _, qualname = name.partition(":")
    may_be_moved = stored_qualname == qualname
    may_be_renamed = stored_module == module and module not in MAIN_MODULES  # All notebooks have that module name.
    is_default_name = bool(stored_qualname)  # A given name, such as "shop", may look like a module.
    if not (is_default_name and (may_be_moved or may_be_renamed)) or not traits_of(stored).has_own_rows:
        return False
    return not _is_taken(stored) and not _is_defined(stored_module, stored_qualname)


def _is_taken(name: str) -> bool:
    """Return whether a class of this process is stored under a name."""
    return imported_type(name) is not None or by_value_class(name) is not None


def _is_defined(module_name: str, qualname: str) -> bool:
    """Return whether an imported module defines a name. One that it only imports or assigns does not count."""
    module_names = {module_name, *MAIN_MODULES} if module_name == main_module_name() else {module_name}
    outermost, _, _ = qualname.partition(".<locals>")
    for module in module_names:
        found: Any = sys.modules.get(module)
        for attribute in outermost.split("."):
            found = getattr(found, "__dict__", {}).get(attribute)
        if getattr(found, "__module__", None) == module and getattr(found, "__qualname__", None) == outermost:
            return True
    return False
