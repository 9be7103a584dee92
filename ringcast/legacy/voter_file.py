"""The file ``voter`` in a ``data_dir``, in which releases before 0.4 kept the voter record.

Releases 0.4 to 0.11 keep the record in ``votes``, and only the incarnation in ``voter``. So if ``voter`` has a view or
a higher incarnation, a release before 0.4 has run last.
"""

from collections.abc import Callable

from ringcast.discovery.messages.effects import Record
from ringcast.discovery.storage.disk import Disk

_VOTER = "voter"


def adopt_voter_file(
    disk: Disk, current: Record | None, read: Callable[[str], Record | None], save: Callable[[Record], None]
) -> Record | None:
    """Return the record that was written last, and leave it as the only one.

    Args:
        disk: The node's folder.
        current: The record in today's file, if there is one.
        read: Returns the record in a file of that folder, if it exists.
        save: Writes today's file.

    Raises:
        OSError: If the folder cannot be written.
    """
    older = read(_VOTER)
    if older is None:
        return current

    if current is None or older.view is not None or older.incarnation > current.incarnation:
        current = older
        save(current)
    # The file must be gone before the next vote, or a restart would go back to its record.
    disk.remove(_VOTER)
    disk.sync_folder()
    return current
