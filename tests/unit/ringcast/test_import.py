"""`import ringcast` loads only the modules needed to define actors, and defers slow imports."""

from __future__ import annotations

import importlib
import subprocess
import sys

import pytest

import ringcast

LATER = {
    "rich": "when logs are set up (structlog brings it)",
    "structlog": "when there is a node or a client, which log",
    "cryptography": "when there is a secret or a certificate",
    "sqlite3": "when the store is a file",
    "asyncpg": "when the store is PostgreSQL",
    "redis": "when the store is Redis",
    "zeroconf": "when a node looks for others by multicast",
    "cloudpickle": "when something is pickled",
    "uvloop": "when `run` makes a loop",
    "click": "for the command only",
    "numpy": "when the application has it",
    "pydantic": "when the application has it",
    "msgspec": "when the application has it",
    "uvicorn": "never",
    "pytest": "for tests only",
    "ringcast.runtime.node.node": "when `Node` is named",
    "ringcast.runtime.clients.client": "when `Client` is named",
    "ringcast.runtime.durable.layer": "when `Node` is named",
    "ringcast.discovery.membership": "when there is a node",
    "ringcast.discovery.messages.agreement": "with the membership",
    "ringcast.runtime.cli": "for the command only",
    "ringcast.runtime.simulation": "for tests only",
    "ringcast.security.authority": "when something is signed",
    "ringcast.testing": "for tests only",
}
"""The deferred modules, each with the occasion on which it is imported."""

SHOW = "import sys; before = set(sys.modules); import ringcast; print(*(set(sys.modules) - before))"


@pytest.fixture(scope="module")
def loaded() -> set[str]:
    """Return the modules that `import ringcast` loads in a fresh process."""
    done = subprocess.run([sys.executable, "-c", SHOW], capture_output=True, text=True, timeout=60, check=True)
    return set(done.stdout.split())


@pytest.mark.parametrize("module", LATER)
def test_slow_modules_are_imported_lazily(module: str, loaded: set[str]) -> None:
    assert module not in loaded, f"it is to be loaded {LATER[module]}; `python -X importtime` shows who does"


def test_all_public_names_exist() -> None:
    assert all(hasattr(ringcast, name) for name in ringcast.__all__)
    assert set(ringcast.__all__) <= set(dir(ringcast))
    assert not hasattr(ringcast, "Nod")


def test_slow_modules_are_not_imported_with_any_public_name() -> None:
    program = SHOW.replace("import ringcast", "from ringcast import *")
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)
    assert LATER.keys() & set(done.stdout.split()) == {name for name, when in LATER.items() if "is named" in when}


def test_dask_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "dask", None)
    monkeypatch.delitem(sys.modules, "ringcast.dask", raising=False)
    with pytest.raises(ImportError, match="pip install distributed"):
        importlib.import_module("ringcast.dask")


@pytest.mark.parametrize(
    ("adapter", "library"),
    [("pydantic_ai",) * 2, ("langgraph", "langchain_core.messages"), ("openai_agents", "agents")],
)
def test_an_agent_adapter_names_its_extra(adapter: str, library: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, library, None)
    for imported in [name for name in sys.modules if name.startswith(f"ringcast.{adapter}")]:
        monkeypatch.delitem(sys.modules, imported)
    with pytest.raises(ImportError, match=rf"ringcast\[{adapter.replace('_', '-')}\]"):
        importlib.import_module(f"ringcast.{adapter}")


def test_a_node_needs_no_optional_serializer() -> None:
    # None in `sys.modules` makes an import fail, as if the package were not installed.
    program = "import sys; sys.modules.update(msgspec=None, pydantic=None); import ringcast.runtime.node.assembly"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
