"""A Sphinx extension that draws the manual's ``mermaid`` blocks, which GitHub draws by itself.

Mermaid runs while the site is built, so the site needs no script and no network, and a mistake fails the build.
"""

import hashlib
import re
from pathlib import Path

import mermaidx
from docutils import nodes
from sphinx.application import Sphinx
from sphinx.util.docutils import SphinxDirective


class Diagram(SphinxDirective):
    """A block of Mermaid. Its ``accTitle`` is the text for readers who cannot see the picture."""

    has_content = True

    def run(self) -> list[nodes.Node]:
        """Write the picture beside the site's sources, and return its image."""
        text = "\n".join(self.content)
        if not (title := re.search(r"^\s*accTitle: (.+)", text, re.MULTILINE)):
            raise self.error("the diagram needs a line `accTitle: …` that says what it shows")
        try:
            svg = mermaidx.render(text, theme="neutral", config={"sequence": {"mirrorActors": False}}).svg()
        except RuntimeError as error:
            raise self.error(f"Mermaid cannot draw the diagram: {error}") from error
        name = f"diagram-{hashlib.sha256(text.encode()).hexdigest()[:12]}.svg"
        on_white = svg.replace("background-color: transparent", "background-color: white", 1)  # for the dark theme
        Path(self.env.srcdir, name).write_text(on_white, "utf-8")
        width = re.findall(r"max-width: (\d+)", svg)[0]  # an image would otherwise grow to the width of the page
        return [nodes.image(uri=f"/{name}", alt=title[1], align="center", width=f"{width}px")]


def setup(app: Sphinx) -> None:
    """Add the directive."""
    app.add_directive("mermaid", Diagram)
