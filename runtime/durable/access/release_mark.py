"""Records in a store the highest release that has used it, so that a release which is too old can refuse the store.

A release stores only what the one before can read, so a rollback by one release is safe, and a longer one is not.

The mark is an ordinary row. So it works in any `Store`, and copies and backups take it along. Its number is also stored
as a reply, which can be read without a claim. A node raises the mark when it first uses the store's rows, and not when
it opens the store: a node that its cluster then refuses must not lock the members out.
"""

from ringcast.errors import NOT_SENT, ConfigError, StoreError

from ....discovery import window
from ...stores import Outcome, Store
from ...stores.own_rows import claim_own_row, write_own_row

ROW = '["ringcast:release"]'

_KEY = "release"


async def check_release(store: Store) -> bool:
    """Check that this release may use an open store. Return whether it must call `mark_release` first.

    Raises:
        ConfigError: If a release that is two or more ahead has used the store.
        StoreError: If the store is unavailable.
    """
    if store.name == "memory:":  # It ends with the process, so no other release meets it.
        return False
    return _is_behind(store, await store.reply(ROW, _KEY, 0.0))


async def mark_release(store: Store, node: str) -> None:
    """Raise the mark to this release, unless it is as high already. Raise as `check_release` does."""
    mark = str(window.THIS_RELEASE).encode()
    # Nodes that start together fence each other's writes, so look before each claim whether one has succeeded.
    while await check_release(store):
        claimed = await claim_own_row(store, ROW, node)
        if not _is_behind(store, claimed.payload):
            return
        written = await write_own_row(store, ROW, claimed, _KEY, mark)
        if written.outcome is Outcome.COMMITTED:
            return
        if written.outcome is Outcome.UNKNOWN:
            raise StoreError(written.why, certainty=NOT_SENT)


def _is_behind(store: Store, mark: bytes | None) -> bool:
    """Return whether a stored mark is below this release, or raise `ConfigError` if it is too far ahead."""
    highest = int(mark or 0)
    if highest > window.THIS_RELEASE + 1:
        raise ConfigError(
            f"{store.name} was used by ringcast 0.{highest}, and may hold data that this release, "
            f"0.{window.THIS_RELEASE}, would misread: a rollback can go back only one release. Run 0.{highest - 1} or "
            "later, or use `ringcast store restore` to fill a new store from a backup that was made before the upgrade"
        )
    return highest < window.THIS_RELEASE
