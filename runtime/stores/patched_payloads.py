"""Lets a store leave out the part of a payload that its row has already.

Many writes change only a row's items, such as the record of a workflow's step, or the few bytes that begin its payload,
such as the length of a stored list. A write names the version that it replaces, so its author knows which payload the
row has if the write commits, and can describe the new one as a patch of that.

The row ends up with the same bytes either way.

Rejected: a separate column or item for those first bytes. PostgreSQL and Redis would not log the state again, but a row
would no longer be whole.
"""

import sys
from typing import Any, cast

from .opting_in import not_own

PATCH_FROM_BYTES = 1024
"""The smallest payload for which ringcast's stores want a patch. A smaller one costs less to send than to compare."""


class PatchedPayload(bytes):
    """A complete payload that also describes itself as a patch to the row's payload at the write's version.

    It equals ``prefix + stored[replaced:]``. A store may use either form. Only a store that has the attribute
    ``patches_payloads_from``, in the class that defines its ``write``, gets one.

    Attributes:
        prefix: The new bytes at the start.
        replaced: The number of bytes at the start of the stored payload that `prefix` replaces.
    """

    prefix: bytes = b""
    replaced: int = 0

    @classmethod
    def with_prefix(cls, payload: bytes, length: int, replaced: int) -> PatchedPayload:
        """Return a payload whose first `length` bytes replace the first `replaced` bytes of the stored one."""
        patched = cls(payload)
        patched.prefix = payload[:length]
        patched.replaced = replaced
        return patched

    @property
    def is_unchanged(self) -> bool:
        """Whether the row already has exactly this payload."""
        return not self.prefix and not self.replaced

    @property
    def stored_size(self) -> int:
        """The length of the payload to which the patch applies.

        If a store needs to apply the patch and finds a different length, it must fence the write. The row was then
        modified without increasing its version, for example manually, and the patch would corrupt it.
        """
        return len(self) - len(self.prefix) + self.replaced


def smallest_patched_payload(store: object) -> int:
    """Return the size from which a store wants a `PatchedPayload`. No payload reaches it if the store wants none."""
    if not_own(store, ["patches_payloads_from"]):
        return sys.maxsize
    return int(cast("Any", store).patches_payloads_from)
