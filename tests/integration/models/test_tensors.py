"""Tensors of real PyTorch, which only ``.ci/full models`` installs. They are made on the GPU if there is one."""

from __future__ import annotations

import asyncio
import dataclasses
import os
import pickle
import subprocess
import sys
from collections import OrderedDict
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from ringcast import Actor, Client, CodecError, DurableActor, Node, NodeConfig, job
from ringcast.runtime.codec.extensions import Code
from ringcast.runtime.durable.rows.json_forms import json_text
from tests.unit.runtime.codec.samples import extension, make_codec
from tests.unit.runtime.places import LOCAL, REMOTE, a_place, new_cluster

pytestmark = pytest.mark.slow

torch: Any = pytest.importorskip("torch", reason="`.ci/full models` installs torch")

DEVICE = "cuda" if torch.cuda.is_available() else "cpu"
DTYPES = "float64 float32 float16 bfloat16 float8_e4m3fn complex64 int64 int32 int8 uint8 uint16 bool".split()  # noqa: SIM905
PROGRAMS = Path(__file__).parent


def generated(seed: int) -> Any:
    """Return a tensor of any dtype and size, which is often a view."""
    rng = Random(seed)
    shape = rng.choice([(), (0,), (3, 0, 2), (1,), (7,), (4, 5), (2, 3, 4, 5), (300, 301), (70_000,)])
    tensor = torch.randint(0, 9, shape, generator=torch.Generator().manual_seed(seed))
    tensor = tensor.to(DEVICE).to(getattr(torch, rng.choice(DTYPES)))
    for _ in range(rng.randint(0, 2) if tensor.numel() > 1 else 0):
        views = [lambda t: t[1:], lambda t: t[::2], lambda t: t.transpose(0, -1), lambda t: t.expand(2, *t.shape)]
        tensor = rng.choice([*views, lambda t: t.conj()])(tensor)
    if tensor.dtype in (torch.float32, torch.bfloat16) and rng.random() < 0.7:
        tensor = tensor.detach().requires_grad_()
        return tensor * 2 if rng.random() < 0.3 else tensor
    return tensor


def check(arrived: Any, sent: Any) -> None:
    assert type(arrived) is torch.Tensor
    assert (arrived.device.type, arrived.dtype, arrived.shape) == ("cpu", sent.dtype, sent.shape)
    assert arrived.tolist() == sent.resolve_conj().tolist()
    assert arrived.is_leaf
    assert arrived.requires_grad == (sent.requires_grad and sent.is_leaf)
    assert arrived.untyped_storage().nbytes() == sent.nbytes
    arrived.detach().zero_()  # it is writable


@dataclasses.dataclass
class Batch:
    rows: list[Any]
    weights: OrderedDict[str, Any]


class Plain:
    """Travels only as a pickle."""

    def __init__(self, tensor: Any) -> None:
        self.tensor = tensor


def same(*values: Any) -> Any:
    return values[-1]


def overwrite(tensor: Any) -> float:
    return float(tensor.add_(1).sum())


def of_seed(*args: Any) -> Any:
    return generated(args[-1])


@job(name="tests.tensors.same")
def same_in_job(value: Any) -> Any:
    return value


class TensorMirror(Actor, expose=True):
    process: Any = None

    async def same(self, value: Any) -> Any:
        return value

    async def each(self, values: list[Any]) -> AsyncIterator[Any]:
        for value in values:
            yield value

    async def isolated(self, value: Any) -> Any:
        self.process = self.process or await self.context.isolate(dict)
        return await self.process.call(same, value)


class IsolatedMirror(Actor, isolated=True):
    async def same(self, value: Any) -> Any:
        return value.to(DEVICE)


@dataclasses.dataclass
class Weights:
    values: list[Any] = dataclasses.field(default_factory=list[Any])


class TensorKeeper(DurableActor[Weights]):
    async def swap(self, values: list[Any]) -> list[Any]:
        before, self.state.values = self.state.values, values
        return before


SEEDS = range(60)


@pytest.mark.parametrize("where", [LOCAL, REMOTE])
async def test_generated_tensors_in_calls(where: str) -> None:
    tensors = list(map(generated, SEEDS))
    async with a_place(where) as place:
        mirror = place.node.ref(TensorMirror, 0)
        for seed, sent in enumerate(tensors):
            check(await mirror.same(sent), generated(seed))
            check(await mirror.isolated(sent), generated(seed))
            check(await place.node.ref(IsolatedMirror, 0).same(sent.detach()), generated(seed).detach())
            check((await mirror.same(Plain(sent))).tensor, generated(seed))
            batch = await mirror.same(Batch([sent], OrderedDict(weight=sent)))
            check(batch.rows[0], generated(seed))
            check(batch.weights["weight"], generated(seed))
        for arrived, sent in zip([one async for one in mirror.each(tensors)], tensors, strict=True):
            check(arrived, sent)


async def test_generated_tensors_in_tasks_jobs_state_and_clients() -> None:
    tensors = list(map(generated, SEEDS))
    secret = os.urandom(32)
    async with Node(cluster=new_cluster(), discovery=[], secret=secret, store="memory:") as node:
        keeper = node.ref(TensorKeeper, 0)
        await keeper.swap(tensors)
        await node.stop(keeper)
        async with Client(node.address, cluster=node.cluster, secret=secret) as client:
            ways = [
                await node.map(of_seed, SEEDS),
                await node.map(same, tensors),
                await (await node.put(tensors)),
                await (await node.enqueue(same_in_job, [one for one in tensors if one.nbytes < 1000])).result(),
                await keeper.swap([]),
                [await client.ref(TensorMirror, 0).same(one) for one in tensors],
            ]
        small = ways.pop(3)
        for arrived, sent in zip(small, [one for one in tensors if one.nbytes < 1000], strict=True):
            check(arrived, sent)
        for way in ways:
            for arrived, sent in zip(way, tensors, strict=True):
                check(arrived, sent)
        kept = await node.put(torch.zeros(100_000))
        assert [await node.submit(overwrite, kept) for _ in range(2)] == [100_000] * 2


async def test_a_view_leaves_its_storage_behind_and_its_sender_untouched() -> None:
    row = torch.rand(2000, 1000)[7]
    resizable = torch.zeros(3)
    async with a_place(REMOTE, max_message_bytes=1 << 20) as place:
        mirror = place.node.ref(TensorMirror, 0)
        check(await mirror.same(row), row)
        await mirror.same(resizable)
    assert len(resizable.resize_(1000)) == 1000


def train(model: Any, optimizer: Any) -> tuple[Any, Any]:
    device = model[0].weight.device
    optimizer.zero_grad()
    model(torch.arange(12.0, device=device).view(3, 4)).square().sum().backward()
    optimizer.step()
    return model, optimizer


async def test_modules_and_optimizers_stay_whole() -> None:
    model = torch.nn.Sequential(torch.nn.Linear(4, 4), torch.nn.BatchNorm1d(4), torch.nn.Linear(4, 4)).to(DEVICE)
    model[2].weight = model[0].weight
    optimizer = torch.optim.SGD(model.parameters(), lr=0.001, momentum=0.9)
    train(model, optimizer)
    row = torch.rand(50, 50, device=DEVICE)[0]
    async with a_place(REMOTE) as place:
        trained, its_optimizer = await place.node.submit(train, model, optimizer)
        mirror = place.node.ref(TensorMirror, 0)
        mirrored, after = (await mirror.same(Plain([trained, row]))).tensor
        state = await mirror.same(trained.state_dict())
        parameter = await mirror.same(trained[0].bias)
    check(after, row)
    train(model, optimizer)
    assert its_optimizer.param_groups[0]["params"][0] is trained[0].weight is trained[2].weight
    assert type(parameter) is torch.nn.Parameter
    assert {one.device.type for one in (parameter, *mirrored.state_dict().values())} == {DEVICE}
    assert state._metadata == model.state_dict()._metadata
    for name, expected in model.state_dict().items():
        assert torch.allclose(mirrored.state_dict()[name], expected, atol=1e-4)
        assert torch.allclose(state[name], expected.cpu(), atol=1e-4)


@pytest.mark.filterwarnings("ignore::UserWarning")  # PyTorch's own, about these kinds
async def test_other_kinds_are_pickled_or_refused() -> None:
    labelled = torch.ones(2)
    labelled.label = "mine"
    kinds = [torch.eye(300).to_sparse(), torch.empty(300, 300, device="meta"), labelled]
    async with a_place(REMOTE) as place:
        mirror = place.node.ref(TensorMirror, 0)
        sparse, meta, labelled = [await mirror.same(one) for one in kinds]
    assert (sparse.is_sparse, meta.is_meta, labelled.label) == (True, True, "mine")
    for one in kinds:
        with pytest.raises(CodecError, match="only a dense tensor"):
            make_codec(allow_pickle=False).pack(one)


@pytest.mark.parametrize(
    "parts",
    [
        ["torch.float32", [2], False, b"1234"],
        ["torch.float32", [1 << 62, 1 << 62, 0], False, b""],
        ["torch.float32", [-1], False, b"1234"],
        ["torch.float32", [1], False, 1 << 40],
        ["torch.load", [1], False, b"1234"],
        ["torch.qint8", [1], False, b"1"],
        ["torch.int32", [1], True, b"1234"],
    ],
)
def test_a_malformed_tensor_is_refused(parts: list[object]) -> None:
    with pytest.raises(CodecError):
        make_codec().unpack(extension(Code.TENSOR, parts))


def test_what_the_former_recipe_has_stored_opens_without_it() -> None:
    sent = torch.tensor([[1.5, 2.5]], dtype=torch.bfloat16)
    array = ["|u1", [4], False, bytes(sent.view(torch.uint8).flatten().tolist())]
    msgpack: Any = sys.modules["msgpack"]
    data = msgpack.ExtType(int(Code.NDARRAY), msgpack.packb(array))
    stored = extension(Code.REGISTERED, ["torch.Tensor", ["bfloat16", [1, 2], data]])
    check(make_codec(allow_pickle=False).unpack_stored(stored), sent)


def test_a_stored_tensor_is_a_list_in_json() -> None:
    assert json_text({"weights": torch.tensor([[1.5, 2]], dtype=torch.bfloat16)}) == json_text(
        {"weights": [[1.5, 2.0]]}
    )


def contact(node: Node) -> list[str]:
    """Return what a program needs to join a node's cluster, and to call its `TensorMaker`."""
    return [node.cluster, node.address, pickle.dumps(node.ref(TensorMaker, 0)).hex()]


def output_of(program: str, *arguments: str, source: Path | None = None) -> list[str]:
    variables = os.environ | {"RINGCAST_LOG": "error"} | ({"PYTHONPATH": str(source)} if source else {})
    command = [sys.executable, "-c", (PROGRAMS / program).read_text("utf-8"), *arguments]
    return subprocess.check_output(command, cwd=source, env=variables, text=True, timeout=300).split()


@pytest.mark.parametrize("way", ["task", "map", "executor", "kept", "isolated", "call", "job"])
async def test_a_first_tensor_imports_nothing_on_the_loop(way: str) -> None:
    options: Any = {"cluster": new_cluster(), "listen": "127.0.0.1:0"}
    async with Node(discovery=[], config=NodeConfig(profile="wan", task_slots=0), **options) as node:
        words = await asyncio.to_thread(output_of, "first_tensor.py", way, *contact(node))
    assert words == ["error:OutOfMemoryError", "imported:False", "tensor:[1.0,1.0]", "on_loop:False"]


async def test_a_node_without_pytorch_passes_tensors_on() -> None:
    config = NodeConfig(profile="wan", task_slots=1)
    async with Node(cluster=new_cluster(), listen="127.0.0.1:0", discovery=[], config=config) as node:
        words = await asyncio.to_thread(output_of, "without_torch.py", *contact(node))
    assert words == ["torch.bfloat16", "torch.bfloat16", "explained"]


async def test_tensors_travel_to_and_from_the_release_before(tmp_path: Path) -> None:
    from tests.released.check import RELEASES, extract  # late: a machine with a GPU may lack what that imports

    source = await asyncio.to_thread(extract, RELEASES[-1], tmp_path / "release")
    config = NodeConfig(profile="wan", task_slots=1)
    async with Node(cluster=new_cluster(), listen="127.0.0.1:0", discovery=[], config=config) as node:
        words = await asyncio.to_thread(output_of, "tensors_of_release.py", *contact(node), source=source)
    assert words == ["True"] * 10


class TensorMaker(Actor):
    """What the programs beside this file call."""

    async def ones(self) -> Any:
        return torch.ones(2, device=DEVICE)

    async def same(self, tensor: Any) -> Any:
        return tensor

    async def dtype_of(self, tensor: Any) -> str:
        return str(tensor.dtype)

    async def exhaust(self) -> None:
        raise torch.OutOfMemoryError("CUDA out of memory")
