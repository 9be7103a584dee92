"""An auction whose page updates itself, and which goes on when the node that runs it is killed.

    pip install fastapi uvicorn httpx
    python examples/auction.py [--seconds 30] [--port 8000]

Open the printed address to watch three bots, and to bid against them. Halfway, the lot's node is killed. Expect a last
line that ends with ``every accepted bid is stored, and the page showed the result``. If you have opened the page,
its server then stays until Ctrl-C.

The lot is a durable actor, closed by a reminder. It publishes each change to a topic, which happens only once the
change is saved. The web server subscribes for each open page, and passes the messages on as server-sent events.
"""

import argparse
import asyncio
import contextlib
import json
import os
import random
import socket
import sys
import tempfile
import time
import uuid
from collections.abc import AsyncGenerator, AsyncIterator, Generator
from dataclasses import asdict, dataclass, field
from typing import Annotated

import httpx
import uvicorn
from fastapi import Body, FastAPI, HTTPException
from fastapi.responses import HTMLResponse, StreamingResponse

from ringcast import At, CallError, DurableActor, Node, Seeds, StoreError, handler, run, using

PAGE = """<!doctype html><html lang="en"><meta charset="utf-8"><title>Auction</title>
<meta name="viewport" content="width=device-width, initial-scale=1"><link rel="icon" href="data:,">
<style>input, button { font: inherit; margin: .3rem 0 }</style>
<body style="font: 1.2rem system-ui; max-width: 30rem; margin: 3rem auto; padding: 0 1rem; overflow-wrap: anywhere">
<h1>A walnut writing desk</h1><h2 id="price" aria-live="polite">Connecting…</h2>
<form id="form"><label>Your name <input id="who" value="guest" maxlength="40" size="12" pattern=".*[^ ].*" required>
</label> <button id="raise" disabled>Bid 50 more</button></form>
<p id="answer" role="status"></p>
<script>
const $ = id => document.getElementById(id), events = new EventSource("events");
let now, mine;  // the standing, and this page's last bid
function outcome() {  // Only the reply tells, because somebody else may bid the same price under the same name.
  if (mine.reply === "pending") return "Sending your bid…";
  if (mine.reply === "refused") return "Your bid was refused.";
  if (mine.reply === "accepted") return now.price > mine.price ? "You were outbid." : "Your bid was accepted.";
  const isAlike = now.price === mine.price && now.bidder === mine.bidder;
  return `Your bid got no answer, and ${isAlike ? "the highest has your name and price" : "is not the highest"}.`;
}
function show() {
  const isAway = !now?.is_sold && events.readyState !== EventSource.OPEN;
  const standing = now && `${now.is_sold ? "Sold to" : "Highest bid:"} ${now.bidder}, ${now.price}`;
  $("price").textContent = isAway ? "The auction's server is away." : standing;
  $("answer").textContent = mine ? outcome() : "";
  $("raise").disabled = isAway || now.is_sold || mine?.reply === "pending";
}
events.onerror = show;
events.onmessage = event => {
  now = JSON.parse(event.data);
  show();
  if (now.is_sold) events.close();
};
$("who").value = sessionStorage.who ?? "guest";
$("who").oninput = () => sessionStorage.who = $("who").value;
$("raise").onclick = event => event.detail < 2;  // the second click of a double click is no bid
$("form").onsubmit = async event => {
  event.preventDefault();
  const bid = {bidder: $("who").value.trim(), price: now.price + 50};
  mine = {...bid, reply: "pending"};
  show();
  mine.reply = await fetch("bids", {method: "POST", headers: {"content-type": "application/json"},
                                    body: JSON.stringify(bid)})
    .then(async reply => reply.status >= 500 ? "lost" : reply.ok && await reply.json() ? "accepted" : "refused")
    .catch(() => "lost");
  show();
};
</script></html>"""
Bidder = Annotated[str, Body(pattern=r"\S", max_length=40)]


@dataclass(frozen=True, order=True)
class Standing:
    price: int
    bidder: str
    is_sold: bool


@dataclass
class Book:
    bids: list[tuple[int, str]] = field(default_factory=list[tuple[int, str]])
    is_sold: bool = False


class Lot(DurableActor[Book], name="auction.Lot"):
    async def open(self, seconds: float) -> None:
        await self.context.remind("close", At(time.time() + seconds), self.close)

    async def bid(self, bidder: str, price: int) -> bool:
        if self.state.is_sold or price <= (await self.standing()).price:
            return False
        self.state.bids.append((price, bidder))
        await self._announce()
        return True

    async def close(self) -> None:
        self.state.is_sold = True
        await self._announce()

    @handler(read_only=True)
    async def standing(self) -> Standing:
        return Standing(*max(self.state.bids, default=(0, "nobody")), self.state.is_sold)

    @handler(read_only=True)
    async def bids(self) -> list[tuple[int, str]]:
        return self.state.bids

    async def _announce(self) -> None:
        await self.context.topic(f"lot {self.context.key}", Standing).publish(await self.standing())


class Site:
    """The web pages of one lot."""

    def __init__(self, node: Node, key: str) -> None:
        self.lot = node.ref(Lot, key)
        self.topic = node.topic(f"lot {key}", Standing)
        self.accepted: list[tuple[int, str]] = []
        self.has_visitor = False
        self.is_closing = False
        self.app = FastAPI()
        self.app.get("/")(self.page)
        self.app.get("/events")(lambda: StreamingResponse(self.events(), media_type="text/event-stream"))
        self.app.post("/bids")(self.bid)

    async def page(self) -> HTMLResponse:
        self.has_visitor = True
        return HTMLResponse(PAGE)

    async def bid(self, bidder: Bidder, price: Annotated[int, Body(lt=10**9)]) -> bool:
        once = using(self.lot, idempotency_key=uuid.uuid4().hex)  # makes it safe to repeat the bid
        while not self.is_closing:
            with contextlib.suppress(CallError, StoreError):
                if is_accepted := await once.bid(bidder, price):
                    self.accepted.append((price, bidder))
                return is_accepted
            await asyncio.sleep(0.1)
        raise HTTPException(503)

    async def events(self) -> AsyncIterator[str]:
        async with self.topic.subscribe(buffer=1) as inbox:  # a slow page needs only the latest
            now = await self.lot.standing()  # after subscribing, so that no change falls in between
            while not self.is_closing:
                yield f"data: {json.dumps(asdict(now))}\n\n"
                if now.is_sold:
                    return
                try:
                    now = max(now, await asyncio.wait_for(anext(inbox), 1))
                except TimeoutError:  # a killed node may have saved a change without publishing it
                    with contextlib.suppress(CallError, StoreError):
                        now = await self.lot.standing()


class ServerWithoutSignals(uvicorn.Server):
    """Leaves Ctrl-C to the program, which has to stop its bots and its streams before the server."""

    @contextlib.contextmanager
    def capture_signals(self) -> Generator[None]:
        yield


@contextlib.asynccontextmanager
async def serving(site: Site, listener: socket.socket) -> AsyncGenerator[None]:
    server = ServerWithoutSignals(uvicorn.Config(site.app, log_level="error", ws="none", timeout_graceful_shutdown=30))
    task = asyncio.create_task(server.serve([listener]))
    try:
        yield
    finally:
        site.is_closing = True
        server.should_exit = True
        await task


async def bot(name: str, address: str) -> Standing:
    """Use the site as a browser does, and outbid the others. Return what the page shows last."""
    shown: list[Standing] = []

    async def keep_bidding() -> None:
        while not (shown and shown[-1].is_sold):
            await asyncio.sleep(random.uniform(0.1, 0.6))
            if shown and shown[-1].bidder != name:
                await web.post("/bids", json={"bidder": name, "price": shown[-1].price + random.randint(1, 9)})

    async with httpx.AsyncClient(base_url=address, timeout=60, trust_env=False) as web, asyncio.TaskGroup() as tasks:
        tasks.create_task(keep_bidding())
        async with web.stream("GET", "/events") as events:
            async for line in events.aiter_lines():
                if line:
                    shown.append(Standing(**json.loads(line.removeprefix("data: "))))
    return shown[-1]


async def serve(cluster: str, seed: str, store: str) -> None:
    async with Node(cluster=cluster, discovery=[Seeds([seed])], bootstrap="join", store=store) as node:
        print(node.id, flush=True)
        await asyncio.to_thread(sys.stdin.read)  # ends when the web server closes it, or dies


async def start(stack: contextlib.AsyncExitStack, *arguments: str) -> tuple[str, asyncio.subprocess.Process]:
    command = [sys.executable, __file__, "--serve", *arguments]
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, start_new_session=True)
    assert process.stdin is not None
    assert process.stdout is not None
    stack.push_async_callback(process.wait)
    stack.callback(process.stdin.close)
    return (await process.stdout.readline()).decode().strip(), process


async def main(seconds: float, port: int) -> int:
    async with asyncio.timeout(seconds + 100) as limit, contextlib.AsyncExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", port)))
        address = f"http://127.0.0.1:{listener.getsockname()[1]}"
        store = f"sqlite:///{stack.enter_context(tempfile.TemporaryDirectory())}/auction.db"
        node = await stack.enter_async_context(Node(cluster=f"auction-{os.getpid()}", discovery=[], hosts=[]))
        workers = dict(await asyncio.gather(*(start(stack, node.cluster, node.address, store) for _ in range(2))))
        await node.wait_for_members(3)
        site = Site(node, "desk")
        async with serving(site, listener), asyncio.TaskGroup() as tasks:
            print(f"the auction is open at {address}", flush=True)
            async with site.topic.subscribe() as inbox:
                bots = [tasks.create_task(bot(name, address)) for name in ("ann", "bob", "cy")]
                await anext(inbox)  # the clock starts with the first bid
            await site.lot.open(seconds)
            await asyncio.sleep(seconds / 2)
            workers[(await node.locate(site.lot)).id].kill()
            print(f"killed the lot's node after {len(site.accepted)} bids", flush=True)
            shown = set(await asyncio.gather(*bots))
            stored = await site.lot.bids()
            price, bidder = stored[-1]
            is_right = stored == sorted(site.accepted) and shown == {Standing(price, bidder, True)}
            verdict = "every accepted bid is stored, and the page showed the result" if is_right else "WRONG RESULT"
            print(f"sold to {bidder!r} for {price} after {len(stored)} bids: {verdict}", flush=True)
            limit.reschedule(None)
            if site.has_visitor:  # who may want to reload the result
                await asyncio.Event().wait()
    return 0 if is_right else 1


if __name__ == "__main__":
    os.environ.setdefault("RINGCAST_LOG", "critical")
    if sys.argv[1:2] == ["--serve"]:
        run(serve(*sys.argv[2:5]))
        sys.exit(0)
    parser = argparse.ArgumentParser(description="Run an auction, and kill its node halfway.")
    parser.add_argument("--seconds", type=float, default=30.0)
    parser.add_argument("--port", type=int, default=0, help="default: any free port")
    given = parser.parse_args()
    with contextlib.suppress(KeyboardInterrupt):
        sys.exit(run(main(given.seconds, given.port)))
