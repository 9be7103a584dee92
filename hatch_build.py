"""Adds the top-level pages to the wheel, beside the manual that links to them.

The setting ``sources`` moves only folders, and ``force-include`` would also copy these pages in an editable install.
That would leave a second folder named ringcast on the path, which misleads type checkers.
"""

from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PAGES = ("README.md", "CHANGELOG.md", "SECURITY.md", "LICENSE")


class TopLevelPages(BuildHookInterface[Any]):
    """The build hook that pyproject.toml enables for wheels."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version != "editable":
            build_data["force_include"] |= {page: f"ringcast/{page}" for page in PAGES}
