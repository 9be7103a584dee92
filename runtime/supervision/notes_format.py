r"""The format of `Notes.removed`, a list of texts in a spawned actor's registry row.

It has the names of the declared children that were stopped. A row has no room for new fields, so further facts are
stored as texts with a prefix, and only this module knows them:

| Text | Meaning |
| --- | --- |
| ``\0declared``, ``\0added <rank>``, ``\0shutdown <seconds>``, ``\0provisional`` | The actor's own `ChildOptions` |
| ``\0move <JSON>`` | Its last move by rebalancing, which `registry.move_marks` encodes |
| ``\1<restart policy> <class> <name>`` | A declaration of this supervisor is *completed* |
| ``\1/<row id as JSON><text>`` | A text that this supervisor *carries* for the inner supervisor with that row id |
| ``/topic <subscription>`` | A subscription to a topic |
| any other | The name of a declared child that was *removed* |

A declaration is completed once its child has had its run, or an added child has taken its place. A move of the
supervisor does not carry it out again, but a restart does. A removed child stays away in both cases.
"""

import json
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from functools import lru_cache

from ..registry.rows import NONE, Notes, RowId
from .declaration import NO_OPTIONS, ChildDeclaration, ChildOptions

_OPTION = "\0"
_COMPLETED = "\1"
_CARRIED = _COMPLETED + "/"  # it begins like a completion, so that a restart drops both
_SUBSCRIPTION = "/topic "


# ---- an actor's own options ----------------------------------------------------------------------


def notes_with_options(options: ChildOptions) -> Notes:
    """Return notes that hold only these options. Equal options share one object, which keeps many rows small."""
    return NONE if options is NO_OPTIONS else _encode_options(options)


def options_to_wire(options: ChildOptions) -> list[str]:
    """Encode options as the texts that `options_from_wire` reads."""
    return list(notes_with_options(options).removed)


def options_from_wire(texts: Iterable[str]) -> ChildOptions:
    """Decode options from texts, and ignore the texts that are about anything else."""
    return _decode_options(tuple(text for text in texts if text.startswith(_OPTION)))


def options_in(notes: Notes) -> ChildOptions:
    """Return the options of the actor whose row has these notes."""
    return options_from_wire(notes.removed)


def notes_marked_provisional(notes: Notes) -> Notes:
    """Return the same notes, but with `ChildOptions.is_provisional` set."""
    options = replace(options_in(notes), is_provisional=True)
    return replace(notes, removed=encode_texts(options, skipped_in(notes), subscriptions_in(notes)))


@lru_cache(maxsize=256)
def _encode_options(options: ChildOptions) -> Notes:
    texts: list[str] = []
    if options.is_declared:
        texts.append(f"{_OPTION}declared")
    elif options.is_declared is not None:
        texts.append(f"{_OPTION}added {options.rank}")
    if options.shutdown is not None:
        texts.append(f"{_OPTION}shutdown {float(options.shutdown)}")
    if options.is_provisional:
        texts.append(f"{_OPTION}provisional")
    return Notes(tuple(texts))


@lru_cache(maxsize=256)
def _decode_options(texts: tuple[str, ...]) -> ChildOptions:
    if not texts:
        return NO_OPTIONS
    values: dict[str, str] = {}
    for text in texts:
        word, _, value = text.removeprefix(_OPTION).partition(" ")
        values[word] = value
    is_declared = None
    if "declared" in values:
        is_declared = True
    elif "added" in values:
        is_declared = False
    shutdown = float(values["shutdown"]) if "shutdown" in values else None
    return ChildOptions(is_declared, int(values.get("added", 0)), shutdown, "provisional" in values)


# ---- the children that a supervisor skips --------------------------------------------------------


@dataclass(frozen=True, slots=True)
class SkippedChildren:
    """The declared children that a supervisor leaves out at its next start. Each change returns a new value.

    Attributes:
        texts: The removed names, the completions and the carried texts, as they are stored. They are sorted, so that
            a supervisor with very many children can look each one up quickly.
    """

    texts: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        """Return whether anything is skipped."""
        return bool(self.texts)

    def is_removed(self, name: str) -> bool:
        """Return whether the declared child of this name was stopped permanently."""
        return self._has(name)

    def is_completed(self, name: str, declaration: ChildDeclaration) -> bool:
        """Return whether a declaration of this name, class and restart policy is completed."""
        return self._has(_completion(name, declaration))

    def with_removed(self, name: str) -> SkippedChildren:
        """Record that a declared child was stopped permanently."""
        return self._with(name)

    def without_removed(self, name: str) -> SkippedChildren:
        """Record that a child of this name was added again."""
        start = bisect_left(self.texts, name)
        end = bisect_right(self.texts, name)
        return self if start == end else SkippedChildren(self.texts[:start] + self.texts[end:])

    def with_completed(self, name: str, declaration: ChildDeclaration) -> SkippedChildren:
        """Record that a declared child has had its run, or that an added child has taken its place."""
        return self._with(_completion(name, declaration))

    def after_restart(self) -> SkippedChildren:
        """Return what a restart of the supervisor still skips: only the removed children."""
        return SkippedChildren(tuple(text for text in self.texts if not text.startswith(_COMPLETED)))

    def removed_names(self) -> list[str]:
        """Return the names of the declared children that were stopped permanently."""
        return [text for text in self.texts if not text.startswith(_COMPLETED)]

    def completions(self) -> list[str]:
        """Return the completions in encoded form, which `completed_name` and `is_among_completions` read."""
        return [text for text in self.texts if text.startswith(_COMPLETED) and not text.startswith(_CARRIED)]

    def split_off_carried(self, child: RowId) -> tuple[SkippedChildren, SkippedChildren]:
        """Return what this supervisor skips itself, and what it has carried for the inner supervisor `child`."""
        prefix = _carried_prefix(child)
        start = bisect_left(self.texts, prefix)
        end = start
        while end < len(self.texts) and self.texts[end].startswith(prefix):
            end += 1
        if start == end:
            return self, NOTHING_SKIPPED
        carried = tuple(text.removeprefix(prefix) for text in self.texts[start:end])
        return SkippedChildren(self.texts[:start] + self.texts[end:]), SkippedChildren(carried)

    def _has(self, text: str) -> bool:
        return bisect_left(self.texts, text) < bisect_right(self.texts, text)

    def _with(self, text: str) -> SkippedChildren:
        if self._has(text):
            return self
        index = bisect_left(self.texts, text)
        return SkippedChildren((*self.texts[:index], text, *self.texts[index:]))


NOTHING_SKIPPED = SkippedChildren()


def skipped_in(notes: Notes) -> SkippedChildren:
    """Return the children that are skipped by the supervisor whose row has these notes."""
    texts = tuple(text for text in notes.removed if not text.startswith((_SUBSCRIPTION, _OPTION)))
    return SkippedChildren(texts) if texts else NOTHING_SKIPPED


def completed_name(completion: str) -> str:
    """Return the name of the child that an encoded completion is about."""
    _restart, _type_name, name = completion.split(" ", 2)
    return name


def is_among_completions(name: str, declaration: ChildDeclaration, completions: Collection[str]) -> bool:
    """Return whether one of these encoded completions is about this name, class and restart policy."""
    return _completion(name, declaration) in completions


def notes_carrying(notes: Notes, inner: Iterable[tuple[RowId, SkippedChildren]]) -> Notes:
    """Return a supervisor's notes so that they also carry what each of its inner supervisors skips."""
    carried = [_carried_prefix(child) + text for child, skipped in inner for text in skipped.texts]
    if not carried:
        return notes
    return replace(notes, removed=tuple(sorted({*notes.removed, *carried})))


def _completion(name: str, declaration: ChildDeclaration) -> str:
    return f"{_COMPLETED}{declaration.restart.value} {declaration.type_name} {name}"


def _carried_prefix(child: RowId) -> str:
    return _CARRIED + json.dumps(child)


# ---- all texts together --------------------------------------------------------------------------


def subscriptions_in(notes: Notes) -> tuple[str, ...]:
    """Return the encoded subscriptions of the actor whose row has these notes."""
    return tuple(text.removeprefix(_SUBSCRIPTION) for text in notes.removed if text.startswith(_SUBSCRIPTION))


def encode_texts(
    options: ChildOptions, skipped: SkippedChildren, subscriptions: tuple[str, ...] = ()
) -> tuple[str, ...]:
    """Return the value of `Notes.removed` for an actor."""
    subscription_texts = tuple(_SUBSCRIPTION + subscription for subscription in subscriptions)
    return notes_with_options(options).removed + skipped.texts + subscription_texts
