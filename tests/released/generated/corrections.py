"""The differences from the release before that are meant, because its result was wrong.

Each kind names the fault that must show in the release's lines, and all that may differ because of it. The lines are
those of `workflows.Player.effects`: a word for the sort of line, the name of a part, and what it did. The list begins
anew with each release.
"""

from __future__ import annotations

from tests.released.generated.comparison import Correction

UNDO = "-undo"
"""The end of the name of each part that stands in an ``except`` or a ``finally``."""
CANCELLED = "is cancelled"
"""The words of the act that stands for a call of ``cancel``."""
WITH_CHILDREN = f"{CANCELLED} with its children"

CORRECTIONS: list[Correction] = []
