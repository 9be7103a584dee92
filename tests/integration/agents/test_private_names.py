"""Importing an adapter warns if its library lacks a private name. The installed libraries lack none."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """
import importlib, pkgutil, sys, warnings
from structlog.testing import capture_logs

adapter, owner, name = sys.argv[1:]
delattr(pkgutil.resolve_name(owner), name)
warnings.simplefilter("error")
with capture_logs() as logs:
    importlib.import_module(adapter)
for warning in logs:
    print(*warning["missing"])
"""


@pytest.mark.parametrize(
    ("adapter", "owner", "name"),
    [
        ("ringcast.langgraph", "langgraph.prebuilt:ToolNode", "_arun_one"),
        ("ringcast.openai_agents", "agents:ModelResponse", "_from_provider_output"),
        ("ringcast.pydantic_ai", "pydantic_ai.capabilities:AbstractCapability", "_handles_deferred_tool_calls"),
    ],
)
def test_an_import_reports_exactly_the_removed_name(adapter: str, owner: str, name: str) -> None:
    output = subprocess.check_output([sys.executable, "-c", PROGRAM, adapter, owner, name], text=True)
    assert output.split() == [f"{owner}.{name}"]
