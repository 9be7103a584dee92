"""A node on which PyTorch cannot be imported passes tensors between an actor and a task. See test_tensors.py."""

import pickle
import sys
from typing import Any

from ringcast import Node, NodeConfig, Seeds, run


def ones() -> Any:
    import torch

    return torch.ones(100_000, dtype=torch.bfloat16)


async def main(cluster: str, address: str, ref: str) -> None:
    maker = pickle.loads(bytes.fromhex(ref))
    modules: Any = sys.modules
    modules["torch"] = None
    config = NodeConfig(profile="wan", task_slots=0)
    options: Any = {"cluster": cluster, "discovery": [Seeds([address])], "bootstrap": "join", "hosts": []}
    async with Node(listen="127.0.0.1:0", config=config, **options) as node:
        from_task = await node.submit(ones)
        print(await maker.dtype_of(from_task))
        from_actor = await maker.same(from_task)
        print(await node.submit(lambda tensor: str(tensor.dtype), from_actor))
        try:
            from_actor.tolist()
        except AttributeError as error:
            print("explained" if "PyTorch is not installed" in str(error) else error)


if __name__ == "__main__":
    run(main(*sys.argv[1:]))
