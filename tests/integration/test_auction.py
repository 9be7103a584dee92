"""The auction example, with real processes of which one is killed."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "auction.py"


def test_the_auction_survives_the_loss_of_its_node() -> None:
    done = subprocess.run([sys.executable, EXAMPLE, "--seconds", "3"], capture_output=True, text=True, timeout=180)
    assert done.returncode == 0, done.stdout + done.stderr
    _, killed, sold = done.stdout.splitlines()
    assert killed.startswith("killed the lot's node")
    assert sold.endswith("every accepted bid is stored, and the page showed the result")
