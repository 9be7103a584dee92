"""`Sources`: finds the application's own modules, and the versions of the installed packages that it uses.

A module is the application's own if it has a ``.py`` file that no installer has put there. All that are imported
count, and those that an ``import`` statement in any of them names, since it may run only in a worker. An imported
module is read once, and again when it is reloaded, so an edit reaches the workers when it reaches the submitter.
"""

import contextlib
import functools
import hashlib
import os
import re
import sys
import sysconfig
from collections.abc import Iterator
from types import CodeType, ModuleType
from typing import Any, NamedTuple

from ringcast._timing.clock import monotonic
from ringcast.interpreter.instructions import imports_in
from ringcast.interpreter.lazy_imports import target_of

from ....actors.naming import MAIN_MODULES
from .importer import LOCAL, Sent

FRESH_SECONDS = 1.0
"""How often to look for edits of the modules that this process has not imported."""

wanted: set[str] = set()
"""Names that are imported by code without a module, such as the functions of a notebook."""

_IMPORT = re.compile(
    rb"(?:^|[:;])[ \t]*(?:lazy[ \t]+)?(?:from[ \t]+([.\w\x80-\xff]+)[ \t]+)?"
    rb"import\b[ \t]*(\([^()]*\)|(?:\\\r?\n|[^\n;#])*)",
    re.M,
)
_NAME = re.compile(r"(?:^|,)[\s(\\]*([\w.]+)")
_PACKAGES = re.compile(r"[/\\](?:site|dist)-packages[/\\]")
_COMMENT = re.compile("#.*")
_NEVER_OWN = {"ringcast", *MAIN_MODULES}


class Survey(NamedTuple):
    """The imported modules: the globals of the application's own, and the versions of installed packages."""

    own: dict[str, dict[str, Any]]
    versions: dict[str, str]


class _ModuleFile(NamedTuple):
    """A module as it was read. `version` is its spec if it was imported, and otherwise the state of its file."""

    version: object
    sent: Sent
    imports: list[str]
    is_local: bool


def survey() -> Survey:
    """Sort the imported modules into the application's own and installed ones."""
    found = Survey({}, {})
    for name, module in sys.modules.copy().items():
        names = globals_of(module)
        file = names.get("__file__")
        if type(file) is not str or names.get("__name__") != name or name.partition(".")[0] in _NEVER_OWN:
            continue
        if not _is_installed(name, file):
            if file.endswith(".py"):
                found.own[name] = names
        elif "." not in name and name not in sys.stdlib_module_names:
            version = _installed_versions(_root_of(name, file)).get(name.lower()) or names.get("__version__")
            if type(version) is str:
                found.versions[name] = version
    return found


def is_sourceless(name: object) -> bool:
    """Return whether a module was made in memory, so that no other process can import it."""
    if type(name) is not str:
        return False
    module = globals_of(sys.modules.get(name))
    if not module or module.get("__file__"):
        return False
    top = name.partition(".")[0]
    if top in sys.stdlib_module_names or top in sys.builtin_module_names or top in _NEVER_OWN:
        return False
    return "__path__" not in module and not globals_of(sys.modules.get(top)).get("__file__")


def note_imports(code: CodeType) -> None:
    """Add the modules that some code imports to `wanted`."""
    wanted.update(imports_in(code))


def note_lazy_import(value: object) -> None:
    """If a value is what a ``lazy import`` has bound, add its module to `wanted`."""
    if (target := target_of(value)) is not None:
        wanted.add(target.module if target.attribute is None else f"{target.module}.{target.attribute}")


class Sources:
    """The application's modules as one node sends them. A change replaces `modules` or `versions`."""

    def __init__(self) -> None:
        self.modules: dict[str, Sent] = {}
        self.versions: dict[str, str] = {}
        self._files: dict[str, _ModuleFile] = {}
        self._imported: list[tuple[str, object, dict[str, Any], object]] = []
        """The name, the module, the globals and the spec of each imported module. A reload replaces the spec."""
        self._unimported: dict[str, object] = {}
        """The state of each file that was read although its module is not imported, by its path."""
        self._import_counts = (0, 0)
        self._fresh_until = 0.0
        self._script_imports: list[str] | None = None
        self._named_packages: set[str] = set()

    def uses_installed(self, package: str) -> bool:
        """Return whether an installed top-level module is imported, or is named by an ``import`` statement."""
        if package in self._files:  # a checkout comes before the installation on the import path, and travels as source
            return False
        return package in sys.modules or package in self._named_packages

    def local_modules(self) -> dict[str, bool]:
        """Return the modules that are marked not to be sent, each with whether it is a package."""
        return {name: file.sent[2] for name, file in self._files.items() if file.is_local}

    def refresh(self) -> None:
        """Follow imports, reloads and edits. Without any, this is quick."""
        if self._is_outdated():
            self._scan()

    def _is_outdated(self) -> bool:
        modules = sys.modules
        for name, module, module_globals, spec in self._imported:
            if modules.get(name) is not module or module_globals.get("__spec__") is not spec:
                return True
        if self._import_counts != (len(modules), len(wanted)):
            return True
        if self._unimported and monotonic() > self._fresh_until:
            self._fresh_until = monotonic() + FRESH_SECONDS
            return any(_state_of(path) != state for path, state in self._unimported.items())
        return False

    def _scan(self) -> None:
        self._import_counts = (len(sys.modules), len(wanted))
        self._unimported = {}
        own, versions = survey()
        self._imported = [(name, sys.modules.get(name), names, names.get("__spec__")) for name, names in own.items()]
        files: dict[str, _ModuleFile] = {}
        for name, _, module_globals, spec in self._imported:
            self._read(files, name, module_globals["__file__"], spec, "__path__" in module_globals)
        self._follow_import_statements(files)
        self._files = files

        # Callers detect a change by identity, so equal content keeps its object.
        modules = {name: file.sent for name, file in files.items() if not file.is_local}
        if modules != self.modules:
            self.modules = modules
        if versions != self.versions:
            self.versions = versions

    def _follow_import_statements(self, files: dict[str, _ModuleFile]) -> None:
        """Add the modules to `files` that the application names, but has not imported."""
        if self._script_imports is None:
            self._script_imports = _script_imports()
        to_find = [*self._script_imports, *wanted.copy()]
        for file in files.values():
            to_find += file.imports
        folders: dict[str, list[str]] = {}
        for name in to_find:  # grows while it is read
            self._find(files, folders, name, to_find)
        self._named_packages = {name.partition(".")[0] for name in to_find}

    def _find(
        self, files: dict[str, _ModuleFile], folders: dict[str, list[str]], name: str, to_find: list[str]
    ) -> list[str]:
        """Add a module of the application to `files` without importing it, and return the folders of its submodules.

        `folders` caches the results, and the names that the module imports are appended to `to_find`.
        """
        if name in folders:
            return folders[name]
        parent, _, leaf = name.rpartition(".")
        found = folders[name] = []
        if name in sys.modules:
            names = globals_of(sys.modules[name])
            if name in files or not names.get("__file__"):
                with contextlib.suppress(Exception):  # libraries put all kinds of objects there
                    found += names.get("__path__", ())
            return found
        if not leaf or name in sys.stdlib_module_names or name in _NEVER_OWN:
            return found
        search_path = self._find(files, folders, parent, to_find) if parent else map(str, sys.path)
        for folder in search_path:
            base = os.path.abspath(os.path.join(folder, leaf))
            path = next(filter(os.path.isfile, (os.path.join(base, "__init__.py"), f"{base}.py")), None)
            if path is None:
                if os.path.isdir(base):  # a namespace package, unless a later folder has a regular one
                    found.append(base)
                continue
            found.clear()
            if not _is_installed(name, path):
                is_package = path != f"{base}.py"
                state = _state_of(path)
                self._unimported[path] = state
                to_find += self._read(files, name, path, state, is_package)
                if is_package:
                    found.append(base)
            break
        return found

    def _read(self, files: dict[str, _ModuleFile], name: str, path: str, version: Any, is_package: bool) -> list[str]:
        """Add a module to `files` if it can be read, and return the names that it imports."""
        file = self._files.get(name)
        if file is None or not (file.version is version or (version.__class__ is tuple and file.version == version)):
            try:
                loader = getattr(version, "loader", None)
                read = getattr(loader, "get_data", _read_bytes)  # a loader can also read from an archive
                source = read(path)
            except OSError:
                return []
            digest = hashlib.sha256(source).hexdigest()[:32]
            sent = (digest, os.fsencode(os.path.abspath(path)), is_package, source)
            package = name if is_package else name.rpartition(".")[0]
            imports = list(_imports_in(source, package))
            file = _ModuleFile(version, sent, imports, LOCAL.search(source) is not None)
        files[name] = file
        return file.imports


def _imports_in(source: bytes, package: str) -> Iterator[str]:
    """Yield what may be modules in the import statements of some source. Parsing it would take ten times as long."""
    for origin, listed in _IMPORT.findall(source):
        names = _NAME.findall(_COMMENT.sub("", listed.decode(errors="replace")))
        base = origin.decode(errors="replace")
        dots = len(base) - len(base.lstrip("."))
        if dots:  # a relative import
            anchor = package.rsplit(".", dots - 1)[0]
            base = f"{anchor}.{base[dots:]}".strip(".")
        if base:
            yield base
            yield from (f"{base}.{name}" for name in names)
        else:
            yield from names


def _script_imports() -> list[str]:
    names = globals_of(sys.modules.get("__main__"))
    file = names.get("__file__")
    if type(file) is str and os.path.isfile(file):
        with contextlib.suppress(OSError):
            return list(_imports_in(_read_bytes(file), names.get("__package__") or ""))
    return []


def _read_bytes(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


def _state_of(path: str) -> tuple[object, ...]:
    """Return a value that changes when a file is edited or removed."""
    try:
        status = os.stat(path)
    except OSError:
        return ()
    return path, status.st_mtime_ns, status.st_size


def globals_of(module: object) -> dict[str, Any]:
    """Return a module's globals without waking one that loads lazily."""
    return object.__getattribute__(module, "__dict__") if issubclass(type(module), ModuleType) else {}


@functools.cache
def _is_installed(name: str, file: str) -> bool:
    if _PACKAGES.search(file) or file.startswith(_standard_library()):
        return True
    return name.partition(".")[0] in _installed_names(_root_of(name, file))


@functools.cache
def _standard_library() -> tuple[str, ...]:
    return os.path.dirname(os.__file__) + os.sep, sysconfig.get_path("stdlib") + os.sep


def _root_of(name: str, file: str) -> str:
    """Return the entry of the import path under which a module's file lies."""
    depth = name.count(".") + 1
    if os.path.basename(file).startswith("__init__."):
        depth += 1
    return file.rsplit(os.sep, depth)[0]


@functools.cache
def _metadata_in(root: str) -> list[str]:
    """Return ``name-version`` for each package that is installed in a folder."""
    try:
        return [name.removesuffix(".dist-info") for name in os.listdir(root) if name.endswith(".dist-info")]
    except OSError:
        return []


@functools.cache
def _installed_versions(root: str) -> dict[str, str]:
    return {name.lower(): version for name, _, version in (entry.partition("-") for entry in _metadata_in(root))}


@functools.cache
def _installed_names(root: str) -> frozenset[str]:
    """Return the top-level names that an installer has put into a folder, as ``pip install --target`` does."""
    names: set[str] = set()
    for entry in _metadata_in(root):
        from importlib.metadata import Distribution  # Most folders have no packages, and a worker should stay small.

        with contextlib.suppress(OSError, ValueError):
            files = Distribution.at(os.path.join(root, f"{entry}.dist-info")).files or ()
            names.update(file.parts[0].partition(".")[0] for file in files)
    return frozenset(names)
