"""casty's side: ``with_casty local|server|ADDRESS``. It runs in casty's environment, without TLS.

Remote actors are pinned to the server and write no state, so nothing is replicated. The model travels as its JSON.
"""

import asyncio
import itertools
import sys
from dataclasses import dataclass
from functools import partial

import uvloop
from casty import ActorSystem, Askable, Cluster, Context, actor
from pydantic import TypeAdapter

from .conversation import KINDS, SENT, TALKERS
from .order import ORDER, Order, price
from .worker import IN_FLIGHT, Load, free_address, serve


@dataclass(frozen=True)
class Charge(Askable[int]):
    cents: int


@dataclass(frozen=True)
class ChargeLater(Askable[int]):
    cents: int


@dataclass(frozen=True)
class Forward(Askable[int]):
    cents: int
    address: str | None


@dataclass(frozen=True)
class Confirm(Askable[str]):
    order: str


@dataclass(frozen=True)
class Echo(Askable[str]):
    kind: str
    text: str


ADAPTERS = {kind: TypeAdapter(classes[0]) for kind, classes in KINDS.items()}


async def behave(context):
    behind = None
    async for message in context.inbox:
        match message:
            case Charge(cents=cents):
                message.reply_to.tell(price(cents) if cents else 0)
            case ChargeLater(cents=cents):
                await asyncio.sleep(0)
                message.reply_to.tell(price(cents) if cents else 0)
            case Forward(cents=cents, address=address):
                behind = behind or ref(context.system, "behind", address)
                message.reply_to.tell(await behind.ask(Charge(cents)))
            case Echo(kind=kind, text=text):
                message.reply_to.tell(ADAPTERS[kind].dump_json(ADAPTERS[kind].validate_json(text)).decode())
            case Confirm(order=text):
                order = Order.model_validate_json(text)
                message.reply_to.tell((order if price(order.cents) else order.model_copy()).model_dump_json())


@actor(initial=0)
async def local_till(context: Context[int, Charge | ChargeLater | Forward | Confirm | Echo]) -> None:
    await behave(context)


@actor(initial=0, pinned=True)
async def pinned_till(context: Context[int, Charge | ChargeLater | Forward | Confirm | Echo]) -> None:
    await behave(context)


def ref(system, key, address):
    return system.ref(pinned_till, key, at=address) if address else system.ref(local_till, key)


def loads_of(system, address):
    in_flight = IN_FLIGHT if address else 1
    till, keys = ref(system, "front", address), itertools.count()
    own = [ref(system, f"own {key}", address) for key in range(in_flight)]

    async def confirm(_):
        return Order.model_validate_json(await till.ask(Confirm(ORDER.model_dump_json())))

    async def echo(kind, _):
        adapter = ADAPTERS[kind]
        return adapter.validate_json(await till.ask(Echo(kind, adapter.dump_json(SENT[kind]).decode())))

    return {
        **{kind: Load([partial(echo, kind)] * TALKERS, it, first=0) for kind, it in SENT.items()},
        "plain": Load([lambda cents: till.ask(Charge(cents))] * in_flight),
        "single": Load([lambda cents: till.ask(Charge(cents))]),
        "second": Load([lambda cents, one=one: one.ask(Forward(cents, address)) for one in own]),
        "suspends": Load([lambda cents, one=one: one.ask(ChargeLater(cents)) for one in own]),
        "model": Load([confirm] * in_flight, ORDER),
        "first": Load([lambda cents: ref(system, str(next(keys)), address).ask(Charge(cents))]),
    }


async def main(role):
    if role == "local":
        async with ActorSystem() as system:
            await serve(loads_of(system, None))
    here, seeds = free_address(), () if role == "server" else (role,)
    async with ActorSystem(cluster=Cluster(bind=here, seeds=seeds)) as system:
        while len(system.members) <= len(seeds):  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        if not seeds:
            await ref(system, "front", here).ask(Charge(0))  # makes the type known on this node
        await serve(loads_of(system, role) if seeds else {}, here)


if __name__ == "__main__":
    uvloop.run(main(*sys.argv[1:]))
