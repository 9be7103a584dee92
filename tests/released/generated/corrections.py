"""The differences from the release before that are meant, because its result was wrong.

Each kind names the fault that must show in the release's lines, and all that may differ because of it. The lines are
those of `workflows.Player.effects`: a word for the sort of line, the name of a part, and what it did. The list begins
anew with each release.
"""

from __future__ import annotations

from tests.released.generated.comparison import Correction

CORRECTIONS: list[Correction] = []
