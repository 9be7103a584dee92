"""In a site with the manual's settings, a guide's old address leads a browser to the same section of the new page."""

import subprocess
import sys
from pathlib import Path

import pytest

from docs.redirects import RENAMED_GUIDES
from tests.integration.web.processes import browser_page

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]


def test_redirects_lead_to_guides_and_replace_none() -> None:
    guides = {page.stem for page in ROOT.glob("docs/guides/*.md")}
    assert guides.issuperset(RENAMED_GUIDES.values())
    assert guides.isdisjoint(RENAMED_GUIDES)


def test_an_old_address_keeps_its_anchor(tmp_path: Path) -> None:
    (tmp_path / "docs/guides").mkdir(parents=True)
    (tmp_path / "index.md").write_text("# Manual\n\n```{toctree}\n:glob:\n\ndocs/guides/*\n```\n")
    for new in RENAMED_GUIDES.values():
        (tmp_path / f"docs/guides/{new}.md").write_text(f"# Guide\n\n## Limits\n\nThe limits of {new}.\n")
    options = ["--quiet", "--fail-on-warning", "--conf-dir", "docs", str(tmp_path), str(tmp_path / "site")]
    subprocess.run([sys.executable, "-m", "sphinx", *options], cwd=ROOT, check=True)

    guides = (tmp_path / "site/docs/guides").as_uri()
    with browser_page() as page:
        for old, new in RENAMED_GUIDES.items():
            page.goto(f"{guides}/{old}.html#limits", wait_until="commit")
            page.wait_for_url(f"{guides}/{new}.html#limits")
            assert page.locator(":target > p").inner_text() == f"The limits of {new}."
