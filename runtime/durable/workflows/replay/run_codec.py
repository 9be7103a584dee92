"""Chooses the codec that decodes a run's arguments and results for its handler."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..history.records import NEEDS_JOB, RunExtras

if TYPE_CHECKING:
    from ....codec.codec import Codec


def codec_for(extras: RunExtras, codec: Codec) -> Codec:
    """Return one whose sets keep their order in each replay. A job has only one step, and gets plain sets."""
    return codec if NEEDS_JOB in extras.needs else codec.with_ordered_sets
