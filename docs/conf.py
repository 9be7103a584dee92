"""Sphinx settings. `make docs` runs build_site.py, which collects the sources."""

import re
from pathlib import Path
from textwrap import indent

from sphinx.application import Sphinx

import ringcast
from docs.signatures import INTERNAL

project = html_title = "ringcast"
release = ringcast.__version__
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "sphinx_click"]
extensions += ["docs.diagrams", "docs.redirects"]

default_role = "py:obj"
myst_fence_as_directive = ["mermaid"]
myst_heading_anchors = 3
smartquotes = False  # they would turn --option into a dash
add_module_names = False
autoclass_content = "both"
autodoc_member_order = "bysource"
autodoc_mock_imports = ["asgiref", "dask", "distributed", "django", "joblib"]
autodoc_mock_imports += ["agents", "langchain_core", "langgraph", "pydantic_ai"]
napoleon_use_ivar = True
maximum_signature_line_length = 100
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_static_path = ["theme"]
html_css_files = ["manual.css"]
html_js_files = ["sidebar.js", "log_search.js"]
html_search_scorer = str(Path(__file__).parent / "theme/search_scorer.js")  # Sphinx does not resolve a relative path
html_show_copyright = html_copy_source = False


def _is_internal(app: Sphinx, what: str, name: str, member: object, *rest: object) -> bool | None:
    return name in INTERNAL or None


def _adapt_docstring(app: Sphinx, what: str, name: str, member: object, options: object, lines: list[str]) -> None:
    if what in ("property", "attribute") and lines:
        lines[0] = lines[0].replace(": ", " — ")  # Napoleon would read the text before a colon as a type
    fence = re.compile(r"^( *)```python\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
    lines[:] = fence.sub(lambda m: f"{m[1]}.. code:: python\n\n{indent(m[2], '   ')}", "\n".join(lines)).split("\n")


def _adapt_signature(
    app: Sphinx, what: str, name: str, member: object, options: object, signature: str | None, returns: str | None
) -> tuple[str, str | None] | None:
    """Rewrite what Sphinx prints but cannot parse again: a ParamSpec, a class as default, a default factory."""
    if not signature:
        return None
    signature = re.sub(r"\b(args|kwargs): ~typing\.([A-Z])\b", r"\1: \2.\1", signature)
    signature = re.sub(r"\[~typing\.([A-Z])\]", r"\1", signature)
    signature = re.sub(r"<class '([\w.]+)'>", r"\1", signature)
    return re.sub(r"<[^<>]*>", "...", signature), returns


def setup(app: Sphinx) -> None:
    """Leave out methods that only the runtime calls, and accept Markdown's code fences in docstrings."""
    app.connect("autodoc-skip-member", _is_internal)
    app.connect("autodoc-process-docstring", _adapt_docstring, priority=100)
    app.connect("autodoc-process-signature", _adapt_signature)
