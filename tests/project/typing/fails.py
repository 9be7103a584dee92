"""A program with mistakes: mypy --strict and pyright must see one in each line that says so, and no other."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from ringcast import (
    Actor,
    BlockingClient,
    Client,
    DurableActor,
    Every,
    Node,
    Ref,
    Supervisor,
    broadcast,
    connect,
    current_job,
    handler,
    job,
    own_node,
    props,
    provided,
    stored_dict,
    stored_list,
    submit,
    tell,
    using,
)
from ringcast.django import send as send_with_django
from ringcast.runtime.routing.node_calls import NodeCalls
from ringcast.runtime.transport import rpc


class Counter(Actor):
    async def add(self, n: int = 1) -> int:
        return n

    @handler(read_only=True)
    async def name(self) -> str:
        return ""


class Total(DurableActor[dict[str, int]]):
    async def add(self, name: str) -> None:
        self.state[name] = "1"  # error: the state has a type
        await self.context.remind("add", Every(1.0), self.add, 1)  # error: remind checks arguments
        await self.context.remind("add", Every(1.0, misfire="never"), self.add, "a")  # error: no such misfire


class Worker(Actor):
    def __init__(self, queue: str, *, retries: int = 3) -> None: ...

    async def work(self) -> int:
        return 1


@handler(idempotent=True)  # error: no such option
async def wrong(self: Counter) -> None: ...


async def takes(counter: Ref[Counter]) -> None:
    await counter.add("1")  # error: an argument of another type


async def main(node: Node) -> None:
    hits = node.ref(Counter, "hits")
    await hits.add("2")  # error: an argument of another type
    await hits.add(1, 2)  # error: too many arguments
    await hits.subtract(1)  # error: no such message
    text: str = await hits.add(1)  # error: a result of another type
    number: int = await hits.name()  # error: a decorated method keeps its type
    await tell(hits.add, "1")  # error: tell checks arguments
    await tell(hits.add, m=1)  # error: tell checks names
    await tell(hits.add(1))  # error: tell takes the method
    result: str = await submit(hits.add, 1)  # error: submit keeps the result's type
    await using(hits, timeout="1").add()  # error: a limit is a number
    await using(hits, timeout=1).subtract()  # error: using keeps the type
    answers: list[str] = await broadcast([hits], Counter.add)  # error: broadcast keeps the result's type
    props(Worker)  # error: an argument is missing
    props(Worker, 3)  # error: an argument of another type
    props(Worker, "q", retry=3)  # error: no such argument
    worker: Counter = await node.spawn(props(Worker, "q"))  # error: spawn is typed as its class
    await takes(node.ref(Worker, "w"))  # error: a ref of another class
    print(text, number, result, answers, worker)


async def outside(client: Client) -> None:
    hits = client.ref(Counter, "hits")
    await hits.add("2")  # error: an argument of another type
    await hits.subtract(1)  # error: no such message
    Node(authorize=lambda caller: True)  # error: a hook takes caller, actor and method
    Client(5)  # error: addresses are text
    await client.spawn(props(Worker, "q"))  # error: clients call, and do nothing else
    client.ref(Counter, 1.5)  # error: a float is not a key
    client.ref("shop:Counter", None)  # error: None is not a key
    client.ref(Plain, "a")  # error: not an actor class


class Plain: ...


class Misspelled(Actor, mailbx=10): ...  # error: no such class keyword


class Mistyped(Actor, mailbox="10"): ...  # error: a mailbox size is an int


class MistypedDurable(DurableActor[int], expose="yes"): ...  # error: durable actors check their keywords


class MisspelledSupervisor(Supervisor, strategy=None): ...  # error: supervisors check their keywords


class Inside(Actor):
    async def find(self) -> None:
        self.context.ref(Counter, ["a"])  # error: a list is not a key
        self.context.ref(Plain, "a")  # error: not an actor class


async def classes_and_keys(node: Node, counters: list[Ref[Counter]]) -> None:
    await broadcast(counters, Counter.add, "1")  # error: broadcast checks arguments
    await broadcast(counters, Counter.add, m=1)  # error: broadcast checks names
    await broadcast(counters, Worker.work)  # error: a method of another class
    await node.supervise(Counter, "app")  # error: not a supervisor
    node.ref(Counter, 1.5)  # error: a float is not a key
    node.ref(Counter, ("a", None))  # error: the parts of a key are checked
    node.ref(Plain, "a")  # error: not an actor class
    props(Plain)  # error: not an actor class
    Node(clustr="shop")  # error: no such option


class Service(DurableActor[int]):
    counter = provided(Plain)
    names = stored_list(str)

    async def work(self, other: Ref[Counter]) -> None:
        self.counter.missing()  # error: a dependency has its type
        await self.names.append(1)  # error: a stored list has the type of its items
        await self.context.send(other.add, "1")  # error: send checks arguments
        await self.context.enter(1)  # error: not a context manager


async def blind(call: int) -> None: ...


def options(counter: Ref[Counter]) -> None:
    Node(middleware=[blind])  # error: a middleware takes a call and proceed
    Node(carry=["request_id"])  # error: not a context variable
    connect().call(counter.add, "1")  # error: a blocking call checks arguments


class Ledger(DurableActor[int]):
    entries = stored_list(int | bytes)
    sides = stored_dict(Literal["left", "right"], int | None)

    async def work(self, node: Node) -> None:
        await self.entries.append("1")  # error: not in the union of a list
        await self.sides.set("top", 1)  # error: not one of the literal keys
        await node.queue("jobs", int | bytes).put("1")  # error: not in the union of a queue
        await node.topic("switches", Literal["on", "off"]).publish("of")  # error: not one of the literals
        await node.dict("homes", int | None).set("ann", "1")  # error: not in the union of a dict


async def blob_of(name: str) -> bytes:
    return name.encode()


async def between_nodes(node_calls: NodeCalls) -> str:
    node_calls.serve(rpc.BLOB, blob_of)
    node_calls.serve(rpc.END_OF, blob_of)  # error: a handler takes the arguments of its operation
    node_calls.serve(rpc.EXPOSES, blob_of)  # error: and returns its result
    await node_calls.call("node", rpc.HALT("shop:Cart"))  # error: a request has all arguments
    await node_calls.call("node", rpc.ENDED("1", "lost"))  # error: of the declared types
    return await node_calls.call("node", rpc.LOAD())  # error: a call has the result of its operation


@job(tries=3)
def export(tenant: str) -> str:
    return tenant


@job
def export_failed(error: str, tenant: str) -> None: ...


@job
def alert(error: str, *args: object, **kwargs: object) -> None: ...


@job
def without_error(user: int) -> None: ...


@job(on_failure=export_failed)
def guarded(tenant: str) -> None: ...


@job(on_failure=alert)
def alerting(user: int) -> None: ...


def of_user(user: int) -> None: ...


def of_two(tenant: str, pages: int) -> None: ...


async def jobs_with_on_failure(node: Node) -> None:
    job(on_failure=export_failed)(of_user)  # error: on_failure takes another type
    job(on_failure=export_failed)(of_two)  # error: on_failure lacks a parameter
    job(on_failure=without_error)  # error: on_failure does not take the error first
    job(on_failure=of_two)  # error: on_failure is not a job
    await node.enqueue(guarded, 1)  # error: the job's arguments are still checked
    await node.enqueue(alerting, "1")  # error: also if on_failure takes anything


async def jobs(node: Node, blocking: BlockingClient) -> int:
    await node.enqueue(export, 1)  # error: a job's argument
    await node.enqueue(export.using(delay=1))  # error: a missing argument
    await node.enqueue(blob_of, "name")  # error: not a job
    await node.send(object(), export, 1)  # error: a sent job's argument
    blocking.enqueue(export, 1)  # error: the same from blocking code
    send_with_django(export, 1)  # error: and from Django
    if (running := current_job()) is not None:
        running.enqueue(export, 1)  # error: and from a job
    return await node.job_handle(export, "id").result()  # error: a job's result


class Lens:
    def __init__(self, port: str) -> None:
        self.port = port

    def read(self, *, exposure: int) -> bytes:
        return bytes(exposure)

    def frames(self, count: int) -> Iterator[bytes]:
        yield bytes(count)


def port_of(lens: Lens) -> str:
    return lens.port


class Photographer(Actor):
    async def work(self) -> int:
        await self.context.isolate(Lens, 1)  # error: a factory's argument
        await self.context.isolate(Lens)  # error: a missing one
        lens = await self.context.isolate(Lens, "usb")
        await lens.call(Lens.read, exposure="long")  # error: an isolated call's argument
        await lens.call(bytes.upper)  # error: a method of another class
        lens.stream(Lens.frames)  # error: a stream's missing argument
        await self.context.tasks().submit(port_of, 1)  # error: a task's argument
        return await lens.call(port_of)  # error: an isolated call's result


class Lounge(DurableActor[None]):
    lines = stored_list(str, followed=True)
    seats = stored_dict(str, int)

    async def look_around(self, node: Node) -> int:
        node.follow(self.context.me, Lounge.seats)  # error: only a list is followed
        async with node.presence("users", str).enter("ann") as me:
            me.set(1)  # error: an entry's value
        return await anext(node.follow(self.context.me, Lounge.lines))  # error: a followed item


def blocking_code() -> str:
    node = own_node()
    counter = node.ref(Counter, "visits")
    node.call(counter.add, "1")  # error: own_node checks the arguments of a call
    node.tell(counter.add, 1, 2)  # error: and those of a tell
    node.call(node.queue("mails", str).put, 1)  # error: and the item of a queue
    node.supervise(Counter)  # error: not a supervisor
    return node.call(node.spawn(props(Counter)).add, 1)  # error: the result of own_node's call
