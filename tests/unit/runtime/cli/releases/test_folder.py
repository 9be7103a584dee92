"""How a release is collected, packed and kept on disk."""

import contextlib
import importlib
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ringcast import ConfigError
from ringcast.runtime.cli.releases.archive import SIZE_MAX, ModuleSource, ReleaseArchive
from ringcast.runtime.cli.releases.collecting import collect
from ringcast.runtime.cli.releases.folder import CodeFolder, RestartNote
from ringcast.runtime.cli.releases.release import CodeRelease
from ringcast.runtime.workers.application import sources


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[CodeFolder]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(sources, "wanted", set())
    with contextlib.closing(CodeFolder("code")) as folder:
        yield folder
    for name in [name for name in sys.modules if name.startswith("shelf")]:
        del sys.modules[name]


def packed(source: bytes, name: str = "shelf") -> bytes:
    return ReleaseArchive((name,), {name: ModuleSource(False, source)}).packed()


def write(**files: str) -> None:
    for name, text in files.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(f"{name}.py").write_text(text)
    importlib.invalidate_caches()


@pytest.mark.usefixtures("folder")
def test_a_release_has_what_its_modules_import_even_if_this_machine_lacks_a_library() -> None:
    write(shelf="import missing_library, shelf_keys\ndef later(): import shelf_late", shelf_late="")
    write(shelf_unused="")
    write(shelf_keys="# ringcast: local\nKEY = 1")
    modules = {name: module.source for name, module in collect(["shelf"]).modules.items() if name.startswith("shelf")}
    assert modules == {"shelf": Path("shelf.py").read_bytes(), "shelf_late": b"", "shelf_keys": None}


@pytest.mark.usefixtures("folder")
@pytest.mark.parametrize(
    ("name", "said"),
    [("shelf.py", "not the name"), ("a/b", "not the name"), ("shelf", "no module"), ("click", "no mod")],
)
def test_what_cannot_be_sent_is_refused(name: str, said: str) -> None:
    with pytest.raises(ConfigError, match=said):
        collect([name])


@pytest.mark.usefixtures("folder")
@pytest.mark.parametrize("library", ["json", "missing_library"])
def test_a_release_has_the_modules_that_an_import_looks_for(library: str) -> None:
    search = f"""
import importlib, pkgutil, {library}
for found in pkgutil.walk_packages(__path__, "shelf."):
    importlib.import_module(found.name)
"""
    write(**{"shelf/__init__": search, "shelf/jobs/__init__": "", "shelf/jobs/mail": "import shelf_smtp"})
    write(shelf_smtp="", shelf_unused="")
    names = {name for name in collect(["shelf"]).modules if name.startswith("shelf")}
    assert names == {"shelf", "shelf.jobs", "shelf.jobs.mail", "shelf_smtp"}


def test_the_size_is_limited() -> None:
    packed(bytes(SIZE_MAX - 100))
    with pytest.raises(ConfigError, match="may have 16 MiB"):
        packed(bytes(SIZE_MAX))


@pytest.mark.parametrize("name", ["../out", "..out", ".out", "a..b", "{}/out", "a\\b", "C:out", "", "a\0", "a\n"])
def test_no_file_is_written_outside_the_folder(folder: CodeFolder, tmp_path: Path, name: str) -> None:
    with pytest.raises(ConfigError, match="no module's name"):
        folder.install(packed(b"", name.format(tmp_path)))
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["code", "lock"]


def test_a_release_comes_before_the_machines_copy_unless_that_is_local(folder: CodeFolder, tmp_path: Path) -> None:
    write(**{"shelf/__init__": "", "shelf/keys": "KEY = 'own'", "shelf/port": "# ringcast: local\nPORT = 'own'"})
    sys.path.insert(0, str(tmp_path))
    modules = {
        "shelf": ModuleSource(True, b"from .keys import KEY\nfrom .port import PORT"),
        "shelf.keys": ModuleSource(False, None),
        "shelf.port": ModuleSource(False, b"PORT = 'sent'"),
        "shelf.0001_initial": ModuleSource(False, b""),
    }
    assert folder.activate(folder.install(ReleaseArchive(("shelf",), modules).packed())) == ("shelf",)
    shelf = importlib.import_module("shelf")
    assert (shelf.KEY, shelf.PORT) == ("own", "own")


def test_an_unpacking_that_was_cut_off_is_repeated(folder: CodeFolder) -> None:
    digest = folder.install(packed(b"whole = True"))
    folder.close()
    Path("code", f"{digest}.archive").unlink()
    Path("code", digest, "shelf.py").write_text("who")
    assert not folder.hold(digest)
    folder.install(packed(b"whole = True"))
    assert Path("code", digest, "shelf.py").read_text() == "whole = True"


def test_only_unused_releases_are_removed_and_only_once_one_is_settled(folder: CodeFolder) -> None:
    unused, running, awaited, new = (folder.install(packed(b"%d" % number)) for number in range(4))
    Path("code/notes.archive").touch()
    folder.leave_note(RestartNote(target=CodeRelease(1, awaited).feature))
    with contextlib.closing(CodeFolder("code")) as sibling:
        assert sibling.hold(running)
        folder.set_current(CodeRelease(2, new))
        assert Path("code", unused).exists()
        folder.set_current(CodeRelease(2, new, is_settled=True))
        sibling.set_current(CodeRelease(1, running, is_settled=True))
    assert {path.stem for path in Path("code").glob("*.archive")} == {running, awaited, new, "notes"}
    assert not Path("code", unused).exists()
    assert folder.current() == CodeRelease(2, new, is_settled=True)


def test_files_that_the_application_has_written_outlast_their_release(folder: CodeFolder) -> None:
    modules = {"shelf.jobs.mail": ModuleSource(False, b""), "shelf.store": ModuleSource(True, b"")}
    earlier = ReleaseArchive(("shelf.store",), modules).packed()
    root = Path("code", folder.install(earlier))
    (root / "shelf/jobs/__pycache__").mkdir()
    (root / "shelf/jobs/__pycache__/mail.pyc").touch()
    results = root / "shelf/store/results.csv"
    results.write_text("1,2")

    folder.set_current(CodeRelease(2, folder.install(packed(b"")), is_settled=True))
    assert set(root.rglob("*")) == {root / "shelf", results.parent, results}
    folder.install(earlier)
    assert (root / "shelf/jobs/mail.py").exists()
    assert results.read_text() == "1,2"


def test_a_note_is_taken_once(folder: CodeFolder) -> None:
    note = RestartNote(port=7400, peers=["127.0.0.1:7401"], failures={"a": "why"})
    folder.leave_note(note)
    assert folder.take_note() == note
    assert folder.take_note().worker != note.worker
