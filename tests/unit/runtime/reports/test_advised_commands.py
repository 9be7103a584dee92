"""Each command in a finding runs as it is pasted, so it has no placeholder for the reader to fill in."""

import re
import shlex
from pathlib import Path

from ringcast.runtime import reports

NEED_A_SELECTION = {"runs retry", "runs drop", "runs cancel", "state retry", "state drop"}


def test_no_advised_command_has_a_placeholder_or_lacks_its_selection() -> None:
    sources = Path(reports.__file__).parent.glob("*attention.py")
    commands = [found for source in sources for found in re.findall(r"`ringcast ([^`]*)`", source.read_text("utf-8"))]
    assert len(commands) > 15
    assert [one for one in commands if one in NEED_A_SELECTION or any(map(str.isupper, shlex.split(one)))] == []
