"""A node of the release before sends tensors to an actor and to a task on this code. See test_tensors.py."""

import copy
import pickle
import sys
from typing import Any

import torch

from ringcast import Node, NodeConfig, Seeds, run


async def main(cluster: str, address: str, ref: str) -> None:
    maker = pickle.loads(bytes.fromhex(ref))
    tensors = [
        torch.rand(300, 300).T,
        torch.rand(3).bfloat16(),
        torch.tensor(5),
        torch.empty(0, 2),
        torch.rand(2, requires_grad=True),
    ]
    config = NodeConfig(profile="wan", task_slots=0)
    options: Any = {"cluster": cluster, "discovery": [Seeds([address])], "bootstrap": "join", "hosts": []}
    async with Node(listen="127.0.0.1:0", config=config, **options) as node:
        for sent in tensors:
            for back in await maker.same(sent), await node.submit(copy.deepcopy, sent):
                print((back.dtype, back.requires_grad) == (sent.dtype, sent.requires_grad) and torch.equal(back, sent))
                back.detach().zero_()


if __name__ == "__main__":
    run(main(*sys.argv[1:]))
