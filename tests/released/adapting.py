"""Adapts a release's tests to later code, in which private names have moved or gone.

One such import, or a constant made from it, must not fail all the tests of its file.
"""

from __future__ import annotations

import ast
from collections.abc import Container

from tests.released.sources import PUBLIC

_PLUGIN = "__import__('old_tests')"


def adapted(text: str, tests: Container[str]) -> str:
    """Return the source of a module of a release's tests, in which the functions named `tests` are to run."""
    module = _PrivateImports().visit(ast.parse(text))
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
    # The tools in docs/ import private names too.
    return module == "docs" or (module.startswith("ringcast.") and not PUBLIC.fullmatch(module))


class _PrivateImports(ast.NodeTransformer):
    def visit_ImportFrom(self, node: ast.ImportFrom) -> ast.stmt | list[ast.stmt]:
        if not _is_private(node.module or ""):
            return node
        lines = [f"{one.asname or one.name} = {_PLUGIN}.private({node.module!r}, {one.name!r})" for one in node.names]
        return ast.parse("\n".join(lines)).body

    def visit_Import(self, node: ast.Import) -> ast.stmt | list[ast.stmt]:
        if len(node.names) != 1 or not _is_private(node.names[0].name):
            return node
        (package, _, name), bound = node.names[0].name.rpartition("."), node.names[0].asname
        return ast.parse(f"{bound} = {_PLUGIN}.private({package!r}, {name!r})" if bound else "import ringcast").body
