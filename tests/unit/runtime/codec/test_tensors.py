"""Tensors in a process without PyTorch. tests/integration/models has those with it."""

from __future__ import annotations

import asyncio
import pickle
import sys
from pathlib import Path
from typing import Any
from weakref import WeakSet

import pytest

from ringcast import CodecError, Node
from ringcast.runtime.activation.placement import hosted_classes
from ringcast.runtime.codec import deferred_imports, pickles, tensors
from ringcast.runtime.codec.extensions import Code
from ringcast.runtime.transport.tensor_gate import TensorGate
from tests.unit.runtime.codec.samples import FakeRef, extension, make_codec

TENSOR = extension(Code.TENSOR, ["torch.bfloat16", [1, 2], True, b"1234"])


@pytest.fixture
def without_torch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "torch", None)
    monkeypatch.setattr(tensors, "_nodes_beside_release_before", WeakSet[object]())  # simulated kills leave nodes there


@pytest.mark.usefixtures("without_torch")
def test_a_tensor_is_passed_on_unchanged_and_cannot_be_used() -> None:
    codec = make_codec(allow_pickle=True)
    tensor = codec.unpack(TENSOR)
    pickled = pickles.dumps(tensor, FakeRef, lambda ref: [], None)
    assert codec.pack(tensor) == codec.pack(codec.copy(tensor)) == codec.pack(pickle.loads(pickled)) == TENSOR
    with pytest.raises(AttributeError, match="PyTorch is not installed"):
        tensor.tolist()


@pytest.mark.usefixtures("without_torch")
async def test_tensors_are_pickled_only_while_a_node_is_beside_0_12(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hosted_classes, "THIS_RELEASE", 99)  # so that the node itself counts as old
    codec = make_codec(allow_pickle=True)
    tensor = codec.unpack(TENSOR)
    async with Node(discovery=[], store="memory:") as node:
        assert codec.pack(tensor) != TENSOR
    assert codec.pack(tensor) == TENSOR, f"although {node} has stopped"


@pytest.mark.usefixtures("without_torch")
@pytest.mark.parametrize(
    "parts", [[1, [1], False, b"1"], ["torch.int8", [-1], False, b"1"], ["torch.int8", [1], False, 9], ["torch.int8"]]
)
def test_a_malformed_tensor_is_not_passed_on(parts: list[object]) -> None:
    with pytest.raises(CodecError, match="malformed"):
        make_codec().unpack(extension(Code.TENSOR, parts))


async def test_the_gate_holds_a_tensor_and_all_behind_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "torch.py").touch()
    monkeypatch.syspath_prepend(tmp_path)  # pyright: ignore[reportUnknownMemberType]
    monkeypatch.setitem(sys.modules, "torch", None)  # so that the module is removed afterwards
    monkeypatch.delitem(sys.modules, "torch")
    monkeypatch.setattr(deferred_imports, "_imports", {})
    opened: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    gate = TensorGate(opened.set_result)

    assert not gate.holds(make_codec().pack(["torch.float32", 1, 2]), 0)
    assert not gate.holds(TENSOR, len(TENSOR))
    assert "torch" not in sys.modules
    assert gate.holds(memoryview(TENSOR), 0)
    assert gate.holds(b"later", 0)
    assert await opened == [TENSOR, b"later"]
    assert "torch" in sys.modules
