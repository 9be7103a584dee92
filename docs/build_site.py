"""Build the manual and the reference as a static site: ``python -m docs.build_site FOLDER``. A warning fails it.

The pages are plain Markdown that also reads well in the repository. This copies them, with the files that they link
to, into a temporary folder, and adds the reference and a navigation that follows the table in docs/README.md.
"""

import re
import shutil
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

from sphinx.cmd.build import build_main

from .reference_pages import ROOT, pages


def copy_with_links(file: Path, source: Path) -> None:
    """Copy a file, and all that it links to. Links to folders become text, because a site has no listings."""
    copy = source / file.relative_to(ROOT)
    if copy.exists() or not file.exists():  # Sphinx reports the dead link, with its line
        return
    copy.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(file, copy)

    def follow(link: re.Match[str]) -> str:
        target = (file.parent / link[2]).resolve()
        if target.is_dir():
            return link[1]
        copy_with_links(target, source)
        return link[0]

    if file.suffix == ".md":
        copy.write_text(re.sub(r"\[([^][]*)\]\(([^)#:\s]+)(?:#[^)]*)?\)", follow, file.read_text("utf-8")), "utf-8")


def collect(source: Path) -> None:
    """Write all of the site's sources."""
    copy_with_links(ROOT / "README.md", source)
    parts = defaultdict[str, list[str]](list, {"Start": ["README", "docs/README"]})
    for part, row in re.findall(r"^\| (\w+) \|(.*)", (ROOT / "docs/README.md").read_text("utf-8"), re.MULTILINE):
        parts[part] += [f"docs/{name}" for name in re.findall(r"\(([\w/-]+)\.md\)", row)]
    guides = {name: (source / f"{name}.md").read_text("utf-8") for names in parts.values() for name in names}

    (source / "reference").mkdir()
    for title, body in pages(guides).items():
        name = f"reference/{title.lower().replace(' ', '-')}"
        (source / f"{name}.rst").write_text(f"{title}\n{'=' * len(title)}\n\n{body}", "utf-8")
        parts["Reference"].append(name)
    copied = {str(page.relative_to(source).with_suffix("")) for page in source.rglob("*.md")}
    parts["Project"] = sorted(copied - guides.keys())

    trees = (
        f".. toctree::\n   :caption: {part}\n   :maxdepth: 1\n\n" + "".join(f"   {name}\n" for name in names)
        for part, names in parts.items()
        if names
    )
    (source / "index.rst").write_text("Contents\n========\n\n" + "\n".join(trees), "utf-8")


def build(site: str) -> int:
    """Build the site into a folder, and return the exit code."""
    with tempfile.TemporaryDirectory() as source, tempfile.TemporaryDirectory() as cache:
        collect(Path(source))
        options = ["--quiet", "--fail-on-warning", "--conf-dir", str(ROOT / "docs"), "--doctree-dir", cache]
        return build_main([*options, source, site])


if __name__ == "__main__":
    sys.exit(build(sys.argv[1]))
