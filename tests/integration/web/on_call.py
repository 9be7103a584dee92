"""A service that reports to Sentry, and whose handlers stage incidents. Sentry's events go to a file."""

import asyncio
import contextlib
import json
import time
from pathlib import Path

import sentry_sdk
from sentry_sdk.envelope import Envelope
from sentry_sdk.transport import Transport

from ringcast import Actor, DurableActor, Node, NodeConfig, props, tell


class ToFile(Transport):
    def capture_envelope(self, envelope: Envelope) -> None:
        if (event := envelope.get_event()) is not None:
            with Path("sentry.jsonl").open("a") as file:
                file.write(json.dumps(event, default=str) + "\n")


sentry_sdk.init("http://key@127.0.0.1:9/1", transport=ToFile, auto_enabling_integrations=False)


def look_up_rate(order: dict[str, int]) -> int:
    return order["currency"]


class Account(DurableActor[list[int]], expose=True):
    async def add(self) -> None:
        self.state.append(1)

    async def charge(self) -> int:
        return look_up_rate({})


class Mailer(Actor):
    async def on_start(self) -> None:
        raise ConnectionError("the mail server is down")


class Payment(Actor):
    async def pay(self) -> None:
        await asyncio.sleep(10)


class Stage(Actor, expose=True):
    async def hot_key(self) -> None:
        for _ in range(100):
            await tell(self.context.ref(Payment, "visa").pay)

    async def crash_loop(self) -> None:
        await node.spawn(props(Mailer), name="mailer")

    async def failed_items(self) -> None:
        mails = self.context.queue("mails", str, tries=1)
        await mails.put("ann")
        with contextlib.suppress(ValueError):
            async with mails.take():
                raise ValueError("no such address")

    async def blocked_loop(self) -> None:
        time.sleep(6)  # noqa: ASYNC251


node = Node(config=NodeConfig(store_timeout=1))
