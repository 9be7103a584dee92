"""Repository conventions that no linter checks."""

import ast
import importlib
import importlib.util
import re
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

import ringcast

ROOT = Path(__file__).resolve().parents[2]
PARTS = ("actors", "discovery", "runtime")
LAYERS = tomllib.loads((ROOT / ".ci/layers.toml").read_text())


def tracked(*patterns: str) -> list[Path]:
    """Return the files that git tracks."""
    command = ["git", "-C", str(ROOT), "ls-files", "-z", "--", *patterns]
    listed = subprocess.run(command, capture_output=True, text=True)
    if listed.returncode:
        pytest.skip("not a git checkout")
    return [ROOT / name for name in listed.stdout.split("\0") if name and (ROOT / name).is_file()]


@pytest.mark.parametrize("part", PARTS)
def test_checkout_shows_the_same_names_as_the_wheel(part: str) -> None:
    link = ROOT / "ringcast" / part
    assert (link.readlink() if link.is_symlink() else Path(link.read_text())) == Path("..", part)
    assert Path(str(importlib.import_module(f"ringcast.{part}").__file__)).resolve() == ROOT / part / "__init__.py"


def test_windows_can_have_every_file() -> None:
    names = [file.relative_to(ROOT).as_posix() for file in tracked()]
    refused = r'[<>:"|?*\\]|[. ](/|$)|(^|/)(con|prn|aux|nul|com\d|lpt\d)(\.|/|$)'
    assert [name for name in names if re.search(refused, name, re.IGNORECASE)] == []
    assert len({name.lower() for name in names}) == len(names)


def test_the_tests_that_are_chosen_for_windows_exist() -> None:
    for line in (ROOT / "tests/platforms/windows/chosen.txt").read_text().splitlines():
        file, _, test = line.removeprefix("--deselect=").partition("::")
        assert (ROOT / file).exists(), line
        assert not test or f"def {test.partition('[')[0]}" in (ROOT / file).read_text("utf-8"), line


def test_everything_exported_is_documented() -> None:
    exported = {name: getattr(ringcast, name).__doc__ or "" for name in ringcast.__all__}
    assert [name for name, doc in exported.items() if not doc] == []
    made_by_dataclass = [name for name, doc in exported.items() if doc.startswith(f"{name}(")]
    assert made_by_dataclass == []


@pytest.mark.parametrize(
    "module",
    [m for c in LAYERS["tool"]["importlinter"]["contracts"] if c["type"] == "forbidden" for m in c["source_modules"]],
)
def test_pure_modules_exist(module: str) -> None:
    importlib.import_module(module)


def run_time_imports(node: ast.AST, package: str) -> Iterator[str]:
    """Yield the modules, and the names in them, that some code imports outside `if TYPE_CHECKING`."""
    if isinstance(node, ast.ImportFrom):
        module = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
        yield module
        yield from (f"{module}.{alias.name}" for alias in node.names)
    elif isinstance(node, ast.Import):
        yield from (alias.name for alias in node.names)
    elif not (isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"):
        for child in ast.iter_child_nodes(node):
            if not isinstance(child, ast.expr):
                yield from run_time_imports(child, package)


@pytest.mark.parametrize(
    ("contract", "expected"),
    [
        ("The programming model has no import circle", {("naming", "pickler")}),
        ("Each floor of the runtime knows those below it", set[tuple[str, str]]()),
        ("Each layer of an activation knows those below it", {("host", "cell")}),  # It runs downwards.
    ],
)
def test_the_imports_that_a_contract_exempts_are_for_annotations(contract: str, expected: set[tuple[str, str]]) -> None:
    [options] = [one for one in LAYERS["tool"]["importlinter"]["contracts"] if one["name"] == contract]
    exempt: dict[Path, set[str]] = {}
    for line in options["ignored_imports"]:
        importers, imported = line.split(" -> ")
        pattern = importers.removeprefix("ringcast.").replace(".", "/").replace("**", "**/*")
        for file in ROOT.glob(f"{pattern}.py"):
            exempt.setdefault(file, set()).add(imported)
    assert exempt
    found: set[tuple[str, str]] = set()
    for file, modules in exempt.items():
        package = ".".join(["ringcast", *file.parent.relative_to(ROOT).parts])
        imported_modules = modules.intersection(run_time_imports(ast.parse(file.read_text("utf-8")), package))
        found |= {(file.stem, module.rpartition(".")[2]) for module in imported_modules}
    assert found == expected


def test_no_module_has_a_vague_name() -> None:
    vague = {"utils", "util", "helpers", "common", "manager", "impl", "misc"}
    assert [file for file in tracked("*.py") if file.stem in vague] == []


def test_links_of_every_page_lead_somewhere() -> None:
    dead: list[str] = []
    for page in tracked("*.md"):
        # Code such as `Page[int](1)` is not a link.
        prose = re.sub(r"```.*?```|`[^`\n]+`", "", page.read_text(), flags=re.DOTALL)
        targets = re.findall(r"\]\(([^)#\s]+)", prose)
        files = [target for target in targets if not re.match(r"[a-z]+:", target)]
        dead += [f"{page.name}: {target}" for target in files if not (page.parent / target).exists()]
    assert dead == []


def test_a_heading_of_the_changelog_stays_true_once_it_is_installed() -> None:
    """A wheel keeps its changelog for ever, so the newest heading may have only its number."""
    changelog = (ROOT / "CHANGELOG.md").read_text("utf-8")
    newest, *earlier = re.findall(r"^## (.*)", changelog, re.MULTILINE)
    version = r"\d+\.\d+\.\d+(\.dev\d+)?"
    recorded = r" \(\d{4}-\d\d-\d\d, commit [0-9a-f]{8}\)"
    assert re.fullmatch(f"{version}({recorded})?", newest)
    assert [heading for heading in earlier if not re.fullmatch(version + recorded, heading)] == []


def test_the_index_of_the_examples_names_each() -> None:
    index = (ROOT / "examples/README.md").read_text()
    names = {file.relative_to(ROOT / "examples").parts[0] for file in tracked("examples/*.py")}
    assert {name for name in names if f"[{name}" not in index} == set()


def test_no_file_names_a_specific_machine_or_registry() -> None:
    places = "|".join(
        (
            "/" + "root/",
            "/" + "work/",
            "/" + "home/[a-z]",
            "pypi" + r"\.org",
            "python" + "hosted",
            "npm" + "js",
        )
    )
    texts = [file for file in tracked() if file.suffix not in {".png", ".svg", ".gif"}]
    assert [str(f.relative_to(ROOT)) for f in texts if re.search(places, f.read_text(errors="replace"))] == []


def test_no_two_classes_share_a_name() -> None:
    """Whoever meets a class in a signature or a traceback should know which one it is."""
    places: dict[str, list[str]] = {}
    for file in (*(ROOT / "ringcast").rglob("*.py"), *(file for part in PARTS for file in (ROOT / part).rglob("*.py"))):
        for name in re.findall(r"^class ([A-Z]\w*)", file.read_text("utf-8"), re.MULTILINE):
            places.setdefault(name, []).append(file.resolve().relative_to(ROOT).as_posix())
    shared = {name for name, files in places.items() if len(set(files)) > 1}
    # An executor raises subclasses of these two that are also a process pool's errors, under the released names.
    assert shared == {"CodecError", "WorkerLost"}, {name: places[name] for name in shared}
