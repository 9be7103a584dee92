"""Adapts a release's tests to later code, in the two respects in which no release promised anything.

* Private names move and go. One such import, or a constant made from it, must not fail all the tests of its file.
* The second release reworded the errors of the first. A test of the first would stop at the first sentence that it
  compares, and never reach what it is about. So its checks of sentences are dropped; those of classes stay.
"""

from __future__ import annotations

import ast
from collections.abc import Container

from tests.released.sources import PUBLIC

_PLUGIN = "__import__('old_tests')"

_MOVED_MODULES = ("clock", "repeated_lines")
"""Private modules that old tests import with ``from ringcast import``, and that are now in a subpackage."""

_MOVED_STORE_IMPORTS = {
    "stores import postgresql_statements as": "stores.postgresql import statements as",
    "stores import redis_pool": "stores.redis import pool as redis_pool",
    "stores import Claim, Write, sqlite, sqlite_mark": (
        "stores import Claim, Write; from ringcast.runtime.stores.sqlite import store as sqlite, mark as sqlite_mark"
    ),
}
"""Imports of private modules through a public package. They are replaced as text, because one is inside a string."""


def adapted(text: str, tests: Container[str], *, is_reworded: bool) -> str:
    """Return the source of a module of a release's tests, in which the functions named `tests` are to run."""
    for old, new in _MOVED_STORE_IMPORTS.items():
        text = text.replace(old, new)
    module = _PrivateImports().visit(ast.parse(text))
    if is_reworded:
        module = _Sentences().visit(module)
    for one in module.body:
        if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef) and one.name.startswith("test_"):
            one.decorator_list = one.decorator_list if one.name in tests else []  # parameters may need private names
    module.body = [_spared(statement) for statement in module.body]
    return ast.unparse(module)


def _spared(statement: ast.stmt) -> ast.stmt:
    """Let a constant that cannot be computed become a stand-in, which fails only the tests that use it."""
    if not isinstance(statement, ast.Assign):
        return statement
    names = [node.id for target in statement.targets for node in ast.walk(target) if isinstance(node, ast.Name)]
    fallback = f"{' = '.join(names)} = {_PLUGIN}.stand_in(repr(_error))"
    return ast.parse(f"try: {ast.unparse(statement)}\nexcept Exception as _error: {fallback}").body[0]


def _is_private(module: str) -> bool:
    return module.startswith("ringcast.") and not PUBLIC.fullmatch(module)


class _PrivateImports(ast.NodeTransformer):
    def visit_ImportFrom(self, node: ast.ImportFrom) -> ast.stmt | list[ast.stmt]:
        if node.module == "ringcast" and all(one.name in _MOVED_MODULES for one in node.names):
            moved = ast.ImportFrom("ringcast._timing", node.names, 0)
            return ast.parse(f"try: {ast.unparse(node)}\nexcept ImportError: {ast.unparse(moved)}").body
        if not _is_private(node.module or ""):
            return node
        lines = [f"{one.asname or one.name} = {_PLUGIN}.private({node.module!r}, {one.name!r})" for one in node.names]
        return ast.parse("\n".join(lines)).body

    def visit_Import(self, node: ast.Import) -> ast.stmt | list[ast.stmt]:
        if len(node.names) != 1 or not _is_private(node.names[0].name):
            return node
        (package, _, name), bound = node.names[0].name.rpartition("."), node.names[0].asname
        return ast.parse(f"{bound} = {_PLUGIN}.private({package!r}, {name!r})" if bound else "import ringcast").body


class _Sentences(ast.NodeTransformer):
    def visit_Call(self, node: ast.Call) -> ast.AST:
        if ast.unparse(node.func) in ("pytest.raises", "pytest.warns"):
            node.keywords = [keyword for keyword in node.keywords if keyword.arg != "match"]
        return self.generic_visit(node)

    def visit_Assert(self, node: ast.Assert) -> ast.AST:
        """Turn each ``part in whole`` into ``part in reworded(whole)``."""
        for part in list(ast.walk(node)):
            if isinstance(part, ast.Compare) and [type(one) for one in part.ops] == [ast.In]:
                part.comparators = [ast.Call(ast.parse(f"{_PLUGIN}.reworded", mode="eval").body, part.comparators, [])]
        return self.generic_visit(node)
