"""In a site with the manual's settings, a page's old address leads a browser to the same section of the new page."""

import subprocess
import sys
from pathlib import Path

import pytest

from docs.redirects import MOVED_PAGES
from tests.integration.web.processes import browser_page
from tests.released.check import RELEASES

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]


def page_name(path: str) -> str:
    return path.removeprefix("docs/").removesuffix(".md")


def current_pages() -> set[str]:
    return {page_name(page.relative_to(ROOT).as_posix()) for page in ROOT.glob("docs/**/*.md")}


def test_redirects_lead_to_pages_and_replace_none() -> None:
    assert set(MOVED_PAGES.values()) <= current_pages()
    assert current_pages().isdisjoint(MOVED_PAGES)


def test_each_page_of_the_release_before_still_has_an_address() -> None:
    command = ["git", "ls-tree", "-r", "--name-only", RELEASES[-1], "docs"]
    files = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    released = {page_name(file) for file in files if file.endswith(".md")}
    assert released
    assert released - current_pages() - MOVED_PAGES.keys() == set()


def test_an_old_address_keeps_its_anchor(tmp_path: Path) -> None:
    (tmp_path / "index.md").write_text("# Manual\n\n```{toctree}\n:glob:\n\ndocs/*/*\n```\n")
    for new in MOVED_PAGES.values():
        source = tmp_path / f"docs/{new}.md"
        source.parent.mkdir(parents=True, exist_ok=True)
        source.write_text(f"# Guide\n\n## Limits\n\nThe limits of {new}.\n")
    options = ["--quiet", "--fail-on-warning", "--conf-dir", "docs", str(tmp_path), str(tmp_path / "site")]
    subprocess.run([sys.executable, "-m", "sphinx", *options], cwd=ROOT, check=True)

    manual = (tmp_path / "site/docs").as_uri()
    with browser_page() as page:
        for old, new in MOVED_PAGES.items():
            page.goto(f"{manual}/{old}.html#limits", wait_until="commit")
            page.wait_for_url(f"{manual}/{new}.html#limits")
            assert page.locator(":target > p").inner_text() == f"The limits of {new}."
