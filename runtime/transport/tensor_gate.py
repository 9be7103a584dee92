"""`TensorGate`: lets a connection's first tensor wait while a thread imports PyTorch.

Frames are decoded on the event loop, and in order. So the gate looks at the bytes before that, and holds back those
with a tensor and all that follow. It is only a precaution: if it misses a tensor, the decoder imports PyTorch itself.
"""

import re
from collections.abc import Callable

from ..codec.deferred_imports import import_in_thread, would_block
from ..codec.tensors import TORCH

_TENSOR = re.compile(rb"\x94[\xa0-\xbf]torch\.")
"""How the parts of a tensor begin: a list of four, and the name of a dtype. No text has these bytes."""


class TensorGate:
    """The gate of one connection, in a process that has PyTorch and has not imported it."""

    def __init__(self, on_open: Callable[[list[bytes]], None]) -> None:
        """Call `on_open` once, with the reads that were held back. The gate is not needed after that."""
        self._on_open: Callable[[list[bytes]], None] | None = on_open
        self._held: list[bytes] = []

    def holds(self, data: bytes, unscanned: int) -> bool:
        """Return whether a read has to wait. Its first `unscanned` bytes are known to begin no frame."""
        if not self._held:
            if not _TENSOR.search(data, unscanned):
                return False
            if not would_block(TORCH):
                self.open()
                return False
            import_in_thread(TORCH).add_done_callback(lambda _: self.open())
        self._held.append(data)
        return True

    def open(self) -> None:
        """Pass on what is held back."""
        on_open = self._on_open
        held = self._held
        self._on_open = None
        self._held = []
        if on_open is not None:
            on_open(held)
