"""Each promise of the security page names the tests that check it.

`tests/promises/security.txt` lists the sentences of docs/operations/security.md. Indented below each sentence are its
tests, as pytest ids without `tests/`, or a dash and the reason why the sentence is no promise:

    Whoever holds the secret is a member.
      unit/security/test_trust.py::test_nodes_with_the_same_secret_authenticate_each_other
    Use a firewall.
      - advice

A new or changed sentence fails this test until it is listed, so no promise changes without a review of its tests.
"""

from __future__ import annotations

import ast
import functools
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parent
PAGES = {"security": TESTS.parent / "docs/operations/security.md"}


def sentences_of(page: str) -> list[str]:
    """Return the sentences of a page, in order, each on one line.

    A row of a table counts as one, but for heads, and for rows that name their tests themselves.
    """
    text = re.sub(r"^```\w*\n(?:.*\n)*?```$|^\|.*\n\|[ |-]+$|^#.*$", "", page, flags=re.MULTILINE)
    found = list[str]()
    for block in re.split(r"\n\s*\n|\n(?=\| |\* |\d\. )", text):
        line = re.sub(r"^(\*|\d\.) ", "", " ".join(block.split()))
        if not line.startswith("|"):
            found += filter(None, _ENDS.split(line))
        elif "`tests/" not in line:
            found.append(line.strip("| "))
    return found


_ENDS = re.compile(r"(?:(?<=[.!?])|(?<=[.!?]\)))\s+(?=[A-Z`*(])")


def listed(name: str) -> dict[str, list[str]]:
    """Return the sentences of a list, each with its lines."""
    found: dict[str, list[str]] = {}
    lines: list[str] = []
    for line in (TESTS / "promises" / f"{name}.txt").read_text().splitlines():
        if line.startswith("  "):
            lines.append(line.strip())
        elif line:
            assert line not in found, f"it stands there twice: {line}"
            lines = found[line] = []
    return found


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


@pytest.mark.parametrize("name", PAGES)
def test_each_sentence_of_the_page_is_in_its_list(name: str) -> None:
    said = sentences_of(PAGES[name].read_text())
    new = [sentence for sentence in said if sentence not in listed(name)]
    assert not new, f"say in tests/promises/{name}.txt which tests hold these:\n\n" + "\n".join(new)


@pytest.mark.parametrize("name", PAGES)
def test_no_test_is_named_for_a_sentence_that_is_gone(name: str) -> None:
    said = set(sentences_of(PAGES[name].read_text()))
    gone = [sentence for sentence in listed(name) if sentence not in said]
    assert not gone, f"{PAGES[name].name} does not say this any more:\n\n" + "\n".join(gone)


@pytest.mark.parametrize("name", PAGES)
def test_each_promise_is_held_by_a_test_that_exists(name: str) -> None:
    unheld = [sentence for sentence, tests in listed(name).items() if not tests]
    assert not unheld, "no test is named for this:\n\n" + "\n".join(unheld)
    named = {test for tests in listed(name).values() for test in tests if not test.startswith("- ")}
    missing = sorted(test for test in named if test.partition("::")[2] not in names_in(test.partition("::")[0]))
    assert not missing, "there are no such tests:\n\n" + "\n".join(missing)
