"""The site's settings draw each diagram of the manual, and a browser without a network shows it."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.web.processes import browser_page

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
FENCE = re.compile(r"^```mermaid\n.*?^```$", re.MULTILINE | re.DOTALL)


def build(diagrams: list[str], folder: Path) -> subprocess.CompletedProcess[str]:
    (folder / "index.md").write_text("\n\n".join(["# Diagrams", *diagrams]))
    options = ["--quiet", "--fail-on-warning", "--conf-dir", "docs", str(folder), str(folder / "site")]
    return subprocess.run([sys.executable, "-m", "sphinx", *options], cwd=ROOT, capture_output=True, text=True)


def test_every_diagram_is_drawn(tmp_path: Path) -> None:
    pages = [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]
    diagrams = [diagram for page in pages for diagram in FENCE.findall(page.read_text())]
    assert diagrams
    built = build(diagrams, tmp_path)
    assert built.returncode == 0, built.stderr
    with browser_page() as page:
        page.goto((tmp_path / "site/index.html").as_uri())
        shown = page.locator("article img").evaluate_all("all => all.map(one => [one.alt, one.src, one.naturalWidth])")
        assert [title for title, _, _ in shown] == re.findall(r"accTitle: (.+)", "\n".join(diagrams))
        for title, address, width in shown:
            assert width > 0, title
            page.goto(address)
            assert page.locator("text, foreignObject").count() >= 5, title
            assert page.locator(".error-icon, parsererror").count() == 0, title


def test_a_mistake_in_a_diagram_fails_the_build(tmp_path: Path) -> None:
    built = build(["```mermaid\nflowchart TD\n    accTitle: Broken\n    a --> [\n```"], tmp_path)
    assert built.returncode != 0
    assert "Mermaid cannot draw the diagram" in built.stderr
