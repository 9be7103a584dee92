"""`Snapshots`: the copies of the large buffers that are sent beside one frame.

A message must not change once it is packed, so each buffer is copied at once, unless it is part of a bytes object. For
a peer on this machine the copies go into one block of shared memory, and are the only ones that are ever made.
"""

import contextlib

from ringcast.system.blocks import BLOCK_BYTES, BlockPool, BlockWriter

from .buffers import is_immutable, writable_copy


class Snapshots:
    """Collects buffers while a frame is packed."""

    def __init__(self, blocks: BlockPool | None = None) -> None:
        """Copy into a block of this pool, or without one into ordinary memory."""
        self._blocks = blocks
        self._writer: BlockWriter | None = None
        self._copied_bytes = 0
        self._buffers: list[memoryview | None] = []
        """None stands for the next part of the block."""

    def __len__(self) -> int:
        return len(self._buffers)

    def add(self, data: memoryview) -> None:
        """Keep the present content of flat bytes."""
        if is_immutable(data):
            self._buffers.append(data)
            return
        self._copied_bytes += len(data)
        if self._blocks is not None and self._copied_bytes >= BLOCK_BYTES:
            with contextlib.suppress(OSError):
                self._writer = self._writer or self._blocks.writer(len(data))
                self._writer.add(data)
                self._buffers.append(None)
                return
        self._buffers.append(writable_copy(data))

    def finish(self) -> list[memoryview]:
        """Return the buffers in the order in which they were added.

        Raises:
            OSError: If the block cannot be mapped.
        """
        in_block = iter(self._writer.finish() if self._writer else ())
        return [next(in_block) if buffer is None else buffer for buffer in self._buffers]
