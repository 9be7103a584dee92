"""The security page, the table of guarantees and the README's limits name the tests that check their promises.

In `tests/project/promises/`, `security.txt` lists the headings of the two `PAGES`. `guarantees.txt` lists the first
words of each row of docs/reference/guarantees.md, and `readme_limits.txt` those of each limit in the README.
Indented below each are its tests, as pytest ids without `tests/`.
"""

import ast
import functools
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[1]
PAGES = (TESTS.parent / "docs/operations/security.md", TESTS.parent / "docs/reference/security.md")


def listed_sections(list_name: str) -> dict[str, list[str]]:
    """Return the tests that the list names, by heading."""
    sections: dict[str, list[str]] = {}
    for entry in (TESTS / f"project/promises/{list_name}.txt").read_text().split("\n\n"):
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
    headings = re.findall(r"^#+ (.*)\n\n(?!#)", "".join(page.read_text() for page in PAGES), re.MULTILINE)
    assert [heading for heading, tests in listed_sections("security").items() if tests] == headings


def assert_each_has_tests(promises: list[str], list_name: str) -> None:
    listed = listed_sections(list_name)
    assert len(promises) == len(listed), f"{list_name}.txt needs one entry for each promise"
    for promise, (first_words, tests) in zip(promises, listed.items(), strict=True):
        without_links = re.sub(r"\[(.*?)\]\(.*?\)", r"\1", promise)
        assert without_links.startswith(first_words)
        assert tests, first_words


def test_each_guarantee_names_its_tests() -> None:
    page = (TESTS.parent / "docs/reference/guarantees.md").read_text("utf-8")
    _header, _rule, *rows = re.findall(r"^\| (.*)", page, re.MULTILINE)
    assert_each_has_tests(rows, "guarantees")


def test_each_limit_in_the_readme_names_its_tests() -> None:
    readme = (TESTS.parent / "README.md").read_text("utf-8")
    section = readme.partition("\n## Limits\n")[2].partition("\n## ")[0]
    *limits, platforms = re.findall(r"^\* (.*)", section, re.MULTILINE)
    # The last item says where the tests run. The stages in `.ci/` decide that, and no single test does.
    assert "supports only Linux" in platforms
    assert_each_has_tests(limits, "readme_limits")


@pytest.mark.parametrize("list_name", ["security", "guarantees", "readme_limits"])
def test_the_named_tests_exist(list_name: str) -> None:
    named = {test for tests in listed_sections(list_name).values() for test in tests}
    missing = sorted(test for test in named if test.partition("::")[2] not in names_in(test.partition("::")[0]))
    assert not missing, "there are no such tests:\n\n" + "\n".join(missing)
