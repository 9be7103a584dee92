"""The texts in a row's notes are those that the release before writes and reads."""

from __future__ import annotations

from ringcast import TRANSIENT
from ringcast.runtime.registry.rows import Notes
from ringcast.runtime.supervision.declaration import ChildDeclaration, ChildOptions
from ringcast.runtime.supervision.notes_format import NOTHING_SKIPPED, notes_carrying, skipped_in
from ringcast.runtime.supervision.spawn_state import SpawnState

JOB = ChildDeclaration("app:Job", TRANSIENT, ChildOptions(is_declared=True))
SKIPPED = NOTHING_SKIPPED.with_removed("old").with_completed("a job", JOB)


def test_a_state_is_stored_as_the_released_texts_and_restored_from_them() -> None:
    options = ChildOptions(is_declared=False, rank=3, shutdown=2)
    state = SpawnState((), {}, TRANSIENT, None, options, skipped=SKIPPED, subscriptions=("news",))
    texts = ("\0added 3", "\0shutdown 2.0", "\1transient app:Job a job", "old", "/topic news")
    assert state.notes == Notes(texts)
    restored = SpawnState((), {}, TRANSIENT, None)
    restored.restore_from(Notes(texts))
    assert (restored.options, restored.skipped, restored.subscriptions) == (options, SKIPPED, ("news",))


def test_a_restart_keeps_only_the_removed_children() -> None:
    assert SKIPPED.is_completed("a job", JOB)
    assert SKIPPED.after_restart() == NOTHING_SKIPPED.with_removed("old")
    assert not SKIPPED.after_restart().without_removed("old")


def test_a_supervisor_carries_the_skips_of_an_inner_one_until_it_declares_that() -> None:
    inner = "app:Inner", "/top/inner"
    outer = skipped_in(notes_carrying(Notes(("own",)), [(inner, SKIPPED)]))
    assert '\1/["app:Inner", "/top/inner"]old' in outer.texts
    assert (outer.removed_names(), outer.completions()) == (["own"], [])
    assert outer.split_off_carried(inner) == (NOTHING_SKIPPED.with_removed("own"), SKIPPED)
