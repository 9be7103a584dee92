"""What a release has of the files on the machine that deploys it."""

import importlib
import os
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from ringcast import ConfigError
from ringcast.runtime.cli.releases.archive import SIZE_MAX
from ringcast.runtime.cli.releases.collecting import collect
from ringcast.runtime.cli.releases.folder import CodeFolder
from ringcast.runtime.workers.application import sources
from ringcast.security.secret import Secret, new_key


@pytest.fixture(autouse=True)
def _project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Begin as the command does, with none of the application's modules. The tests' own would count as such."""
    survey = sources.survey

    def own_survey() -> sources.Survey:
        own, versions = survey()
        return sources.Survey({name: own[name] for name in own if name.startswith("shelf")}, versions)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(sources, "wanted", set())
    monkeypatch.setattr(sources, "survey", own_survey)
    yield
    for name in [name for name in sys.modules if name.startswith("shelf")]:
        del sys.modules[name]


def put(files: dict[str, str]) -> None:
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
    importlib.invalidate_caches()


def write(**modules: str) -> None:
    put({f"{name}.py": source for name, source in modules.items()})


def git(*words: str) -> None:
    subprocess.run(["git", *words], check=True, capture_output=True)


def installed(*names: str) -> set[str]:
    """Return the paths of the files that a worker gets."""
    with tempfile.TemporaryDirectory() as path, closing(CodeFolder(path)) as folder:
        root = Path(path, folder.install(collect(names).archive.packed()))
        return {file.relative_to(root).as_posix() for file in root.rglob("*") if file.is_file()}


def test_a_release_has_what_its_modules_import_even_if_this_machine_lacks_a_library() -> None:
    write(shelf="import missing_library, shelf_keys\ndef later(): import shelf_late", shelf_late="")
    write(shelf_unused="")
    write(shelf_keys="# ringcast: local\nKEY = 1")
    modules = {
        name: module.source for name, module in collect(["shelf"]).archive.modules.items() if name.startswith("shelf")
    }
    assert modules == {"shelf": Path("shelf.py").read_bytes(), "shelf_late": b"", "shelf_keys": None}


@pytest.mark.parametrize(
    ("name", "said"),
    [("shelf.py", "not the name"), ("a/b", "not the name"), ("shelf", "no module"), ("click", "no mod")],
)
def test_what_cannot_be_sent_is_refused(name: str, said: str) -> None:
    with pytest.raises(ConfigError, match=said):
        collect([name])


@pytest.mark.parametrize("library", ["json", "missing_library"])
def test_a_release_has_the_modules_that_an_import_looks_for(library: str) -> None:
    search = f"""
import importlib, pkgutil, {library}
for found in pkgutil.walk_packages(__path__, "shelf."):
    importlib.import_module(found.name)
"""
    write(**{"shelf/__init__": search, "shelf/jobs/__init__": "", "shelf/jobs/mail": "import shelf_smtp"})
    write(shelf_smtp="", shelf_unused="")
    names = {name for name in collect(["shelf"]).archive.modules if name.startswith("shelf")}
    assert names == {"shelf", "shelf.jobs", "shelf.jobs.mail", "shelf_smtp"}


@pytest.mark.parametrize("entry", ["shelf", "shelf.jobs", "shelf_main"])
def test_packages_arrive_whole_with_what_their_modules_import(entry: str) -> None:
    wanted = {
        "shelf/__init__.py": "",
        "shelf/jobs.py": "",
        "shelf/jobs/shadowed.py": "",
        "shelf/readers/csv.py": "import shelf_texts.words",
        "shelf/migrations/0001-first.py": "",
        "shelf/scripts/v1.2/old copy.py": "print 'no module'",
        "shelf/prompts/thé 12.30.txt": "",
        "shelf_texts/words.py": "",
        "shelf_texts/words.json": "",
    }
    put(wanted | {"shelf_main.py": "import shelf", "shelf_unused/__init__.py": "", "notes.txt": ""})
    assert installed(entry) - {"shelf_main.py"} == wanted.keys()


def test_the_neighbours_of_a_package_in_a_plain_folder_stay() -> None:
    wanted = {"shelf/shop/__init__.py": "", "shelf/shop/jobs.py": "", "shelf/shop/prompt.txt": ""}
    put(wanted | {"shelf/billing/__init__.py": "", "shelf/README.md": ""})
    assert installed("shelf.shop.jobs") == wanted.keys()


def test_private_files_stay_and_are_listed() -> None:
    local = "# ringcast: local\r\nKEY = 'password'"
    put({"shelf/__init__.py": "", "shelf/keys.py": local, "shelf/keys.py~": local, "shelf/.env": "password"})
    put({"shelf/.cache/a.py": "", "shelf/lab.db": "", "shelf/lab.db-wal": "", "shelf/d/node": "", "shelf/d/lock": ""})
    put({"shelf/key": Secret((new_key(0),)).render(), "shelf/db.json": "", "shelf/graph/node": ""})
    put({"shelf/env/pyvenv.cfg": "", "shelf/lab-journal": "", "shelf/store-cluster-0123456789ab": ""})
    with closing(sqlite3.connect("shelf/store")) as store:
        store.execute("create table rows (row)")
    archive, left_out = collect(["shelf"])
    assert b"password" not in archive.packed()
    assert archive.data_files.keys() == {"shelf/db.json", "shelf/graph/node", "shelf/lab-journal"}
    assert left_out == {
        "shelf/d": "a node's data_dir",
        "shelf/key": "a secret",
        "shelf/env": "a virtual environment",
        **dict.fromkeys(["shelf/keys.py", "shelf/keys.py~"], "marked as local"),
        "shelf/store-cluster-0123456789ab": "a database",
        **dict.fromkeys(["shelf/lab.db", "shelf/lab.db-wal", "shelf/store"], "a database"),
    }


def test_what_git_ignores_is_sent_only_if_it_is_imported() -> None:
    sent = {"shelf/__init__.py": "", "shelf/a.py": "from .built import version", "shelf/built/version.py": ""}
    sent |= {"shelf/tracked.csv": "", "shelf/cities.db": "", "shelf/new.txt": "", "shelf/vendor/words.txt": ""}
    put(sent | {".gitignore": "built/\n*.csv\nscratch.py", "shelf/vendor/.gitignore": "token"})
    put({"shelf/built/model.bin": "", "shelf/customers.csv": "", "shelf/scratch.py": "(", "shelf/vendor/token": ""})
    git("init")
    git("init", "shelf/vendor")
    git("add", "--force", "shelf/tracked.csv", "shelf/cities.db")
    assert installed("shelf") == sent.keys()
    assert collect(["shelf"]).left_out["shelf/customers.csv"] == "ignored by git"


def test_a_package_that_git_ignores_whole_has_its_imported_modules() -> None:
    put({".gitignore": "*", "shelf/__init__.py": "from . import a", "shelf/a.py": "", "shelf/b.py": "", "shelf/c": ""})
    git("init")
    assert installed("shelf") == {"shelf/__init__.py", "shelf/a.py"}


def test_a_repository_that_ignores_the_whole_project_has_no_say(monkeypatch: pytest.MonkeyPatch) -> None:
    put({".gitignore": "*", "project/shelf/__init__.py": "", "project/shelf/prompt.txt": ""})
    git("init")
    monkeypatch.chdir("project")
    assert installed("shelf") == {"shelf/__init__.py", "shelf/prompt.txt"}


def test_a_repository_that_git_cannot_read_is_refused_only_for_a_package() -> None:
    put({".git": "gitdir: nowhere", "shelf/__init__.py": "", "shelf_alone.py": ""})
    assert installed("shelf_alone") == {"shelf_alone.py"}
    with pytest.raises(ConfigError, match="git cannot say which files"):
        collect(["shelf"])


@pytest.mark.skipif(sys.platform == "win32", reason="it has no such files")
def test_links_are_followed_but_not_in_a_circle() -> None:
    put({"shelf/__init__.py": "", "common/a.txt": ""})
    for link, target in {"texts": "../common", "b.txt": "../common/a.txt", "up": "..", "broken": "gone"}.items():
        Path("shelf", link).symlink_to(target)
    os.mkfifo("shelf/pipe")
    put({".gitignore": "token", "token": "", ".env": ""})
    Path("shelf/key").symlink_to("../token")
    Path("shelf/env.txt").symlink_to("../.env")
    git("init")
    assert installed("shelf") == {"shelf/__init__.py", "shelf/texts/a.txt", "shelf/b.txt"}


def test_a_large_release_is_refused_with_its_largest_files() -> None:
    put({"shelf/__init__.py": "", "shelf/weights.bin": ""})
    os.truncate("shelf/weights.bin", SIZE_MAX - 1000)
    assert collect(["shelf"]).archive.packed()
    os.truncate("shelf/weights.bin", SIZE_MAX + 1)
    with pytest.raises(ConfigError, match=r"may have 16 MiB. Its largest files are shelf/weights.bin \(16,777,217"):
        collect(["shelf"])
