"""Each way to install gives a whole, working package, even if git made plain files of the links."""

import os
import re
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import pytest

from tests.platforms.windows import checkout

pytestmark = pytest.mark.slow

PARTS = ("ringcast", "actors", "discovery", "runtime")
PROGRAM = """
import asyncio, os, ringcast

class Counter(ringcast.Actor):
    async def double(self, n: int) -> int:
        return 2 * n

async def main():
    async with ringcast.Node(discovery=[]) as node:
        print(await node.ref(Counter, "c").double(21), os.path.realpath(ringcast.__file__))

asyncio.run(main())
"""


def manual_files() -> list[str]:
    """Return the files other than code that an installed package has, by their paths in the checkout."""
    folders = (".agents", "deploy", "docs/guides", "docs/operations", "docs/reference", "docs/pictures")
    files = [file for folder in folders for file in (checkout.ROOT / folder).rglob("*") if file.is_file()]
    files += checkout.ROOT.glob("docs/log_events/*.toml")
    single = ["README.md", "CHANGELOG.md", "SECURITY.md", "LICENSE", "docs/README.md", "docs/llms.txt"]
    return single + [file.relative_to(checkout.ROOT).as_posix() for file in files]


class Environment:
    """A virtual environment that has this one's libraries, but not its ringcast."""

    def __init__(self, folder: Path) -> None:
        venv.create(folder, symlinks=True)
        self.folder = folder
        self.packages = next(folder.glob("lib/*/site-packages"))
        (self.packages / "libraries.pth").write_text(sysconfig.get_path("purelib"))

    def run(self, program: str, *arguments: str | Path, cwd: Path | None = None, **variables: str) -> str:
        command = [self.folder / "bin" / program, *arguments]
        given = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")} | variables
        done = subprocess.run(command, cwd=cwd or self.folder, env=given, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def install(self, *arguments: str | Path, **variables: str) -> None:
        offline = ("--no-index", "--no-deps", "--no-build-isolation", "--no-compile", "--ignore-installed")
        self.run("python", "-m", "pip", "install", *offline, *arguments, cwd=None, **variables)

    def check(self, package: Path) -> None:
        """Check a call and both forms of the command, and that they use the package at that place."""
        assert self.run("python", "-c", PROGRAM).splitlines()[-1] == f"42 {package / '__init__.py'}"
        assert "ringcast" in self.run("ringcast", "--version")
        assert "ringcast" in self.run("python", "-m", "ringcast", "--version")

    def check_manual(self, root: Path) -> None:
        """Check that the help names the manual under `root`, and that this has the pages which the code names."""
        places = [str(root / "docs"), str(root / ".agents/skills/ringcast/SKILL.md")]
        for text in (
            self.run("ringcast", "--help"),
            self.run("python", "-c", "import ringcast; print(ringcast.__doc__)"),
        ):
            assert [line.strip() for line in text.splitlines() if str(root) in line] == places
        assert Path(places[1]).is_file()
        code = "".join(file.read_text() for part in PARTS for file in (checkout.ROOT / part).rglob("*.py"))
        named = set(re.findall(r"docs/(?!internals/)[\w/-]+\.md", code))
        assert named
        assert [page for page in named if not (root / page).is_file()] == []

    def check_links(self) -> None:
        """Check that only links to the examples and the internals lead nowhere in the installed package."""
        package = self.packages / "ringcast"
        targets: set[Path] = set()
        for page in [*package.rglob("*.md"), package / "docs/llms.txt"]:
            prose = re.sub(r"```.*?```|`[^`\n]+`", "", page.read_text(), flags=re.DOTALL)
            targets |= {(page.parent / link).resolve() for link in re.findall(r"\]\(([^)#:\s]+)[)#]", prose)}
        dead = [target.relative_to(package).as_posix() for target in targets if not target.exists()]
        assert package / "docs/guides/actors.md" in targets
        assert [name for name in dead if not name.startswith(("examples/", "docs/internals/"))] == []

    def check_copy(self) -> None:
        """Check that the installed package has its command and exactly the files of the source, unchanged."""
        package = self.packages / "ringcast"
        assert (self.folder / "bin/ringcast").is_file()
        source = {
            file.relative_to(checkout.ROOT / part if part == "ringcast" else checkout.ROOT): file.read_bytes()
            for part in PARTS
            for file in (checkout.ROOT / part).rglob("*.*")
            if file.suffix in {".py", ".typed", ".html", ".css", ".js"}
        }
        source |= {Path(name): (checkout.ROOT / name).read_bytes() for name in manual_files()}
        installed = [file for file in package.rglob("*") if file.is_file() and file.parent.name != "__pycache__"]
        assert {file.relative_to(package) for file in installed} == set(source)
        others = {path.name for path in self.packages.iterdir() if path.suffix != ".dist-info"}
        assert others == {"ringcast", "libraries.pth"}
        assert [name for name, content in source.items() if (package / name).read_bytes() != content] == []


def build(option: str, source: Path, folder: Path) -> Path:
    subprocess.run([sys.executable, "-m", "build", "--no-isolation", option, "--outdir", folder, source], check=True)
    [built] = folder.iterdir()
    return built


@pytest.fixture(scope="module")
def origin(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return checkout.repository(tmp_path_factory.mktemp("origin"))


@pytest.fixture(scope="module", params=["with links", "without links"])
def source(request: pytest.FixtureRequest, origin: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    if request.param == "with links":
        return origin
    return checkout.clone(origin, tmp_path_factory.mktemp("clone") / "a checkout")


@pytest.fixture
def environment(tmp_path: Path) -> Environment:
    return Environment(tmp_path / "venv")


def test_from_a_wheel(source: Path, environment: Environment, tmp_path: Path) -> None:
    environment.install(build("--wheel", source, tmp_path / "dist"))
    (environment.folder / "settings.py").write_text("INSTALLED_APPS = ['ringcast.django']")
    assert "ringcast" in environment.run("python", "-B", "-m", "django", "ringcast", "--version", "--settings=settings")
    environment.check_copy()
    environment.check(environment.packages / "ringcast")  # the other ways install the same bytes
    environment.check_manual(environment.packages / "ringcast")
    environment.check_links()


def test_from_an_sdist(source: Path, environment: Environment, tmp_path: Path) -> None:
    environment.install(build("--sdist", source, tmp_path / "dist"))  # pip builds a wheel from it
    environment.check_copy()


@pytest.mark.parametrize("settings", ["'core.symlinks=true'", "'core.symlinks=false' 'core.autocrlf=true'"])
def test_from_a_git_url(origin: Path, environment: Environment, settings: str) -> None:
    environment.install(f"ringcast @ git+file://localhost{origin}", GIT_CONFIG_PARAMETERS=settings)
    environment.check_copy()


@pytest.mark.parametrize("name", ["main.tar.gz", "main.zip"])
def test_from_a_source_archive(origin: Path, environment: Environment, tmp_path: Path, name: str) -> None:
    environment.install(f"ringcast @ {checkout.archive(origin, tmp_path / name).as_uri()}")
    environment.check_copy()


def test_from_a_checkout(source: Path, environment: Environment) -> None:
    environment.install(source)
    environment.check_copy()
    assert "ringcast" in environment.run("python", "-m", "ringcast", "--version", cwd=source)


def test_from_a_checkout_that_stays_editable_and_runs_its_tests(source: Path, environment: Environment) -> None:
    environment.install("--editable", source)
    environment.check(source / "ringcast")
    environment.check_manual(source)
    assert not (environment.packages / "ringcast").exists()
    tests = (
        "tests/unit/ringcast/test_exports.py",
        "tests/project/test_house.py::test_checkout_shows_the_same_names_as_the_wheel",
    )
    assert " passed" in environment.run("python", "-m", "pytest", *tests, cwd=source)
