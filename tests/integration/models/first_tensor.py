"""A node that has not imported PyTorch gets one of its errors, and then a tensor. See test_tensors.py."""

import asyncio
import pickle
import sys
import threading
from typing import Any

from ringcast import Actor, Local, Node, NodeConfig, Seeds, job, props, run

importing_threads: list[threading.Thread] = []


class ImportWatch:
    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if name == "torch._C":
            importing_threads.append(threading.current_thread())


def produce(fails: bool) -> Any:
    import torch

    if fails:
        raise torch.OutOfMemoryError("CUDA out of memory")
    return torch.ones(2)


@job(name="tests.first_tensor", tries=1)
def produce_in_job(fails: bool) -> Any:
    return produce(fails)


class Holder(Actor):
    async def produce(self, fails: bool) -> Any:
        process = await self.context.isolate(dict)
        return await process.call(lambda _: produce(fails))


async def get(node: Node, maker: Any, way: str, fails: bool) -> Any:
    match way:
        case "task":
            return await node.submit(produce, fails)
        case "map":
            return (await node.map(produce, [fails] * 2))[1]
        case "executor":
            return await asyncio.wrap_future(node.executor().submit(produce, fails))
        case "kept":
            return await (await node.tasks(keep=True).submit(produce, fails))
        case "isolated":
            return await (await node.spawn(props(Holder), on=Local())).produce(fails)
        case "job":
            return await (await node.enqueue(produce_in_job, fails)).result()
        case _:
            return await (maker.exhaust() if fails else maker.ones())


async def main(way: str, cluster: str, address: str, ref: str) -> None:
    maker = pickle.loads(bytes.fromhex(ref))
    sys.meta_path.insert(0, ImportWatch())
    options: Any = {"cluster": cluster, "discovery": [Seeds([address])], "bootstrap": "join", "hosts": []}
    if way != "call":
        options = {"cluster": f"{cluster}-alone", "discovery": [], "store": "memory:"}
    async with Node(listen="127.0.0.1:0", config=NodeConfig(profile="wan", task_slots=1), **options) as node:
        try:
            await get(node, maker, way, fails=True)
        except RuntimeError as error:
            print(f"error:{type(error).__name__}", f"imported:{'torch' in sys.modules}")
        tensor = await get(node, maker, way, fails=False)
        print(f"tensor:{tensor.tolist()}".replace(" ", ""), f"on_loop:{threading.main_thread() in importing_threads}")


if __name__ == "__main__":
    run(main(*sys.argv[1:]))
