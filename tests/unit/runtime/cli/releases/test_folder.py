"""How a release is packed and kept on disk."""

import contextlib
import importlib
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ringcast import ConfigError
from ringcast.runtime.cli.releases.archive import SIZE_MAX, DataFile, ModuleSource, ReleaseArchive
from ringcast.runtime.cli.releases.folder import CodeFolder
from ringcast.runtime.cli.releases.release import CodeRelease


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[CodeFolder]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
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
    unused, running, new = (folder.install(packed(b"%d" % number)) for number in range(3))
    Path("code/notes.archive").touch()
    with contextlib.closing(CodeFolder("code")) as sibling:
        assert sibling.hold(running)
        folder.set_current(CodeRelease(2, new))
        assert Path("code", unused).exists()
        folder.set_current(CodeRelease(2, new, is_settled=True))
        sibling.set_current(CodeRelease(1, running, is_settled=True))
    assert {path.stem for path in Path("code").glob("*.archive")} == {running, new, "notes"}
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


def with_data(files: dict[str, bytes]) -> bytes:
    data = {path: DataFile(path.endswith(".sh"), content) for path, content in files.items()}
    return ReleaseArchive(("shelf",), {"shelf": ModuleSource(True, b"")}, data).packed()


@pytest.mark.parametrize(
    "path", ["../out", "a/../../out", "{}/out", "/out", "a//b", "a/", "a/./b", "a/b\\c", "a/\0", "C:/a"]
)
def test_no_data_file_is_written_outside_the_folder(folder: CodeFolder, tmp_path: Path, path: str) -> None:
    with pytest.raises(ConfigError, match="no module's name"):
        folder.install(with_data({path.format(tmp_path): b""}))
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["code", "lock"]


def test_data_files_go_with_their_release_unless_the_application_has_changed_them(folder: CodeFolder) -> None:
    earlier = with_data({"shelf/texts/thé vert.txt": b"tea", "shelf/run.sh": b"", "shelf/results.csv": b"a,b\n"})
    root = Path("code", folder.install(earlier), "shelf")
    assert (root / "texts/thé vert.txt").read_bytes() == b"tea"
    assert os.access(root / "run.sh", os.X_OK)
    assert not list(Path("code").glob("*.archive")), "after a rollback, 0.12 would read it"
    (root / "results.csv").write_text("a,b\n1,2\n")

    folder.set_current(CodeRelease(2, folder.install(packed(b"")), is_settled=True))
    assert list(root.rglob("*")) == [root / "results.csv"]
    assert folder.packed(folder.install(earlier)) == earlier
    assert (root / "results.csv").read_text() == "a,b\n1,2\n"
