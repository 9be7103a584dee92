"""Each section of the security page names the tests that check its promises.

`tests/project/promises/security.txt` lists the headings of docs/operations/security.md. Indented below each heading
are its tests, as pytest ids without `tests/`.
"""

import ast
import functools
import re
from collections.abc import Iterator
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
PAGE = TESTS.parent / "docs/operations/security.md"


def listed_sections() -> dict[str, list[str]]:
    """Return the tests that the list names, by heading."""
    sections: dict[str, list[str]] = {}
    for entry in (TESTS / "project/promises/security.txt").read_text().split("\n\n"):
        heading, *tests = entry.splitlines()
        sections[heading] = [test.strip() for test in tests]
    return sections


@functools.cache
def names_in(file: str) -> frozenset[str]:
    """Return the names of a file's tests, those of classes as ``Class::test``."""

    def names(body: list[ast.stmt], inside: str = "") -> Iterator[str]:
        for node in body:
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test"):
                yield inside + node.name
            elif isinstance(node, ast.ClassDef):
                yield from names(node.body, f"{node.name}::")

    path = TESTS / file
    return frozenset(names(ast.parse(path.read_text()).body)) if path.is_file() else frozenset()


def test_each_section_of_the_security_page_names_its_tests() -> None:
    # A heading that is directly followed by another one has no text of its own.
    headings = re.findall(r"^#+ (.*)\n\n(?!#)", PAGE.read_text(), re.MULTILINE)
    assert [heading for heading, tests in listed_sections().items() if tests] == headings


def test_the_named_tests_exist() -> None:
    named = {test for tests in listed_sections().values() for test in tests}
    missing = sorted(test for test in named if test.partition("::")[2] not in names_in(test.partition("::")[0]))
    assert not missing, "there are no such tests:\n\n" + "\n".join(missing)
