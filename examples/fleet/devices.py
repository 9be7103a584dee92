"""One durable actor for each device, and one bridge in the cluster that hands them the broker's messages.

A report may be lost while a node or the broker is away. The device's next report makes up for it.
"""

import os
import re
from dataclasses import dataclass, replace

import aiomqtt

from ringcast import Actor, After, DurableActor, index, provided, tell

QUIET = float(os.environ.get("FLEET_QUIET", "60"))
NAME_MAX = 40
TEXT_MAX = 200
TOPIC = re.compile(rf"fleet/([^/]{{1,{NAME_MAX}}})/([^/]{{1,{NAME_MAX}}})")


@dataclass(frozen=True)
class Twin:
    customer: str = ""
    name: str = ""
    text: str = ""
    is_online: bool = False


class Device(DurableActor[Twin], name="fleet.Device"):
    by_customer = index(lambda twin: (twin.customer, twin.is_online))
    by_status = index(lambda twin: (twin.is_online,))

    async def report(self, twin: Twin) -> None:
        self.state = twin
        await self.context.remind("quiet", After(QUIET), self.go_offline)  # replaces the one before

    async def go_offline(self) -> None:
        self.state = replace(self.state, is_online=False)


def open_client() -> aiomqtt.Client:
    host = os.environ.get("MQTT_HOST", "127.0.0.1")
    port = int(os.environ.get("MQTT_PORT", "1883"))
    return aiomqtt.Client(host, port, max_queued_incoming_messages=20_000)


class Bridge(Actor, name="fleet.Bridge"):
    mqtt = provided(aiomqtt.Client)

    async def on_start(self) -> None:
        await self.context.keep_running()
        self.context.create_task(self._pump())

    async def start(self) -> None:
        """Do nothing: the first message starts the actor."""

    async def _pump(self) -> None:
        try:
            await self._read(self.mqtt)
        except aiomqtt.MqttError:
            await self._read(await self.context.reopen(aiomqtt.Client))

    async def _read(self, client: aiomqtt.Client) -> None:
        await client.subscribe("fleet/+/+")
        async for message in client.messages:
            if match := TOPIC.fullmatch(message.topic.value):
                text = message.payload[:TEXT_MAX].decode(errors="replace")
                await tell(self.context.ref(Device, match[0]).report, Twin(match[1], match[2], text, is_online=True))
            else:
                self.context.log.warning("dropped a report: each name must have 1 to %d characters", NAME_MAX)
