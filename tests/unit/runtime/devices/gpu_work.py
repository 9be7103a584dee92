"""Actors, tasks and jobs that need a GPU, for simulated clusters."""

from __future__ import annotations

import os
import time

from ringcast import Actor, Backoff, ChildSpec, Device, Supervisor, job, own_node, props
from ringcast.types import Placement

GPU = Device("gpu")

declared: list[Placement | None] = [None]
"""The placement of the child of `Tree`, which a deployment may change."""


def variables() -> tuple[str | None, str | None]:
    return os.environ.get("RINGCAST_DEVICE"), os.environ.get("CUDA_VISIBLE_DEVICES")


def fit(seconds: float = 0.0) -> str:
    time.sleep(seconds)
    return os.environ["RINGCAST_DEVICE"]


def other(seconds: float = 0.0) -> str:
    return fit(seconds)


def call_out() -> tuple[object, str]:
    node = own_node()
    return node.call(node.ref(Model, "keyed").environment), fit()


@job(name="gpu_work.transcribe", placement=GPU, timeout=5)
def transcribe(seconds: float = 0.0) -> str:
    return fit(seconds)


@job(name="gpu_work.picky", placement=GPU, tries=3, backoff=Backoff(first=0.1))
def picky() -> str:
    if fit() == "GPU-broken":
        raise MemoryError
    return fit()


@job(name="gpu_work.plain")
def plain(seconds: float) -> None:
    time.sleep(seconds)


class Model(Actor, name="gpu_work.Model", rebalance=True):
    async def where(self) -> tuple[str, str | None]:
        return self.context.node_id, self.context.device

    async def environment(self) -> tuple[str | None, str | None]:
        return variables()

    async def isolated(self) -> tuple[str | None, str | None]:
        return await (await self.context.isolate(object)).call(lambda _: variables())


class Chat(Model, name="gpu_work.Chat", placement=Device("gpu", size=20)):
    pass


class Tree(Supervisor, name="gpu_work.Tree"):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Model), name="model", on=declared[-1])]
