"""Scripts whose jobs and tasks call actors, or use a simulation's clock. Their code is sent to workers by value."""

from __future__ import annotations

import os
import secrets
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from tests import servers

pytestmark = pytest.mark.slow


def output_of(program: str, folder: Path, **variables: str) -> str:
    (folder / "program.py").write_text(program)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RINGCAST_")}
    environment |= {"RINGCAST_CLUSTER": uuid.uuid4().hex, "XDG_DATA_HOME": str(folder), **variables}
    command = [sys.executable, "program.py"]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout


SIMULATED = """
import random, time
from datetime import datetime
from time import sleep
from uuid import uuid4

from ringcast import job
from ringcast.testing import cluster, run

@job(name="script.render")
def render():
    began = datetime.now()
    time.sleep(100)
    sleep(200)
    return round((datetime.now() - began).total_seconds()), random.random(), uuid4().hex

async def main():
    async with cluster(1) as c:
        return [await (await c.enqueue(render)).result() for _ in range(2)]

first, second = results = run(main, seed=1)
print(first[0], first[1:] != second[1:], results == run(main, seed=1))
"""


@pytest.mark.thorough
def test_a_scripts_job_has_the_clock_and_the_randomness_of_its_simulation(tmp_path: Path) -> None:
    assert output_of(SIMULATED, tmp_path) == "300 True True\n"


WITH_SECRET = """
import ringcast
from ringcast import Actor, Node, job

client = ringcast.own_node()

class Room(Actor, expose=True):
    async def say(self, line):
        return line

@job
async def follow_up():
    return "followed"

@job
def post(address):
    print(client.call(client.ref(Room, "lobby").say, "posted"))
    print(client.call(client.enqueue(follow_up).result))
    try:
        with ringcast.connect([address], connect_timeout=30) as outside:
            outside.call(outside.ref("program:Room", "lobby").say, "refused")
    except ringcast.HandshakeRefused as error:
        print("removed RINGCAST_SECRET" in str(error), "own_node()" in str(error))

async def main():
    async with Node(discovery=[], listen="127.0.0.1:0", store="memory:") as node:
        await (await node.enqueue(post, node.address)).result()

ringcast.run(main())
"""


def test_with_a_secret_in_the_environment_own_node_works_and_connect_explains_itself(tmp_path: Path) -> None:
    output = output_of(WITH_SECRET, tmp_path, RINGCAST_SECRET=secrets.token_hex(32))
    assert output == "posted\nfollowed\nTrue True\n"


ON_ANOTHER_NODE = """
import asyncio, dataclasses, os, subprocess, sys
from ringcast import Actor, Node, NodeConfig, own_node, props, run

@dataclasses.dataclass
class Prompt:
    text: str

class Model(Actor):
    prompts = 0

    async def echo(self, prompt):
        self.prompts += 1
        return prompt

    async def count(self):
        return self.prompts

    async def words(self, prompt):
        for word in prompt.text.split():
            yield word

def use(pool):
    node = own_node()
    for model in (pool, node.ref(Model, 1), node.lookup(Model, "named")):
        prompt = node.call(model.echo, Prompt("two words"))
        yield prompt == Prompt("two words"), list(node.stream(model.words, prompt))

def tell_a_stream(model):
    node = own_node()
    node.call(model.echo, None)
    node.tell(model.words, Prompt("unread"))
    return node.call(model.count)  # A failed actor would have forgotten the prompt.

async def main():
    async with Node(discovery=[], listen="127.0.0.1:0", config=NodeConfig(task_slots=0)) as node:
        command = [os.path.join(os.path.dirname(sys.executable), "ringcast"), "up", "--listen", "127.0.0.1:0"]
        environment = os.environ | {"RINGCAST_DISCOVERY": f"seeds:{node.address}"}
        os.mkdir("elsewhere")
        other = subprocess.Popen(command, cwd="elsewhere", env=environment, stdout=subprocess.DEVNULL)
        try:
            await node.wait_for_members(2, 60)
            await node.spawn(props(Model), name="named")
            pool = await node.pool(props(Model), size=2)
            print(*await node.submit(lambda pool: list(use(pool)), pool), sep="\\n")
            print(await node.submit(tell_a_stream, node.ref(Model, "told")))
        finally:
            other.terminate()
            await asyncio.to_thread(other.wait)

run(main())
"""


def test_a_task_calls_a_scripts_actors_from_a_node_that_lacks_their_class(tmp_path: Path) -> None:
    assert output_of(ON_ANOTHER_NODE, tmp_path) == "(True, ['two', 'words'])\n" * 3 + "1\n"


CLASS_IN_AN_EARLIER_TASK = """
import asyncio, os, subprocess, sys, time
from ringcast import Actor, Labels, Local, Node, own_node, props, run

weights = "untrained"

class Model(Actor):
    @staticmethod
    def train():
        return "trained"

    async def describe(self):
        return weights

class Counter(Actor):
    count = 0

    async def add(self):
        self.count += 1
        return self.count

def add_after_the_script():
    open("began", "w").close()
    while not os.path.exists("added"):
        time.sleep(0.05)
    return own_node().call(own_node().ref(Counter, 1).add)

async def main():
    global weights
    async with Node(discovery=[], listen="127.0.0.1:0") as node:
        # The task has got its class before the script's first use of it, and still reaches the same actor.
        task = asyncio.ensure_future(node.tasks(on=Local()).submit(add_after_the_script))
        while not os.path.exists("began"):
            await asyncio.sleep(0.05)
        await node.ref(Counter, 1).add()
        open("added", "w").close()
        print(await task)

        weights = await node.submit(lambda: Model.train())
        command = [os.path.join(os.path.dirname(sys.executable), "ringcast"), "up", "--listen", "127.0.0.1:0"]
        environment = os.environ | {"RINGCAST_DISCOVERY": f"seeds:{node.address}", "RINGCAST_LABELS": "far=yes"}
        os.mkdir("elsewhere")
        other = subprocess.Popen(command, cwd="elsewhere", env=environment, stdout=subprocess.DEVNULL)
        try:
            await node.wait_for_members(2, 60)
            model = await node.spawn(props(Model), on=Labels(far="yes"))
            print(await model.describe())
        finally:
            other.terminate()
            await asyncio.to_thread(other.wait)

run(main())
"""


def test_a_task_that_mentions_a_notebooks_actor_class_does_not_fix_its_globals(tmp_path: Path) -> None:
    # As in a notebook, the code has no file that another process could import.
    program = f"del __file__\nexec({CLASS_IN_AN_EARLIER_TASK!r})"
    assert output_of(program, tmp_path) == "2\ntrained\n"


IN_A_TRANSACTION = """
import asyncio, os, psycopg
from ringcast import DurableActor, Node, job, own_node, run

class Ledger(DurableActor[int]):
    async def book(self, cents):
        self.state += cents

@job
async def receipt():
    return "sent"

@job
def pay():
    node = own_node()
    with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
        node.send(connection, node.ref(Ledger, "ann").book, 950)
        return node.send(connection, receipt.using(idempotency_key="once"))

async def main():
    async with Node(discovery=[], store=os.environ["DATABASE_URL"]) as node, asyncio.timeout(60):
        id = await (await node.enqueue(pay)).result()
        while not (cents := await node.read(node.ref(Ledger, "ann"))):
            await asyncio.sleep(0.05)
        print(cents, await node.job_handle(receipt, id).result())

run(main())
"""


def test_a_scripts_job_sends_in_its_transaction_under_the_names_that_its_node_knows(tmp_path: Path) -> None:
    with servers.postgresql_server() as server:
        assert output_of(IN_A_TRANSACTION, tmp_path, DATABASE_URL=server.address) == "950 sent\n"


CUT_OFF = """
import asyncio, itertools, os, signal, subprocess, sys, threading, time
from pathlib import Path
from ringcast import Actor, CallError, Labels, Node, NodeConfig, own_node, props, run

class Driver:
    def __init__(self, owner):
        self.outcomes = []
        self.thread = threading.Thread(target=self.push, args=(owner,), daemon=True)

    def __enter__(self):
        self.thread.start()

    def push(self, owner):
        while self.outcomes[-20:] != ["Unreachable"] * 20:
            try:
                own_node().tell(owner.record)
                self.outcomes.append("accepted")
            except CallError as error:
                self.outcomes.append(type(error).__name__)
            time.sleep(0.01)

    def __exit__(self, *error):
        self.thread.join()
        # The node cancels a call that is open just then.
        outcomes = [outcome for outcome in self.outcomes if outcome != "NodeStopped"]
        print(*(outcome for outcome, _ in itertools.groupby(outcomes)), flush=True)
        Path("exited").touch()

class Sensor(Actor, placement=Labels(sensor="yes")):
    async def on_start(self):
        self.driver = await self.context.isolate(Driver, self.context.me)

    async def record(self):
        Path("recorded").touch()

async def until_exists(name):
    while not os.path.exists(name):
        await asyncio.sleep(0.05)

async def main():
    config = NodeConfig(profile="lan", drain_timeout=2)
    async with Node(discovery=[], listen="127.0.0.1:0", labels={"sensor": "yes"}, config=config) as node:
        command = [sys.executable, "-m", "ringcast", "up", "--listen", "127.0.0.1:0"]
        environment = os.environ | {"RINGCAST_DISCOVERY": f"seeds:{node.address}"}
        others = [subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL) for _ in range(2)]
        try:
            await node.wait_for_members(3, 60)
            await node.spawn(props(Sensor))
            await until_exists("recorded")
            for other in others:
                other.send_signal(signal.SIGSTOP)
            await asyncio.wait_for(until_exists("exited"), 60)
        finally:
            for other in others:
                other.kill()
                other.wait()

run(main())
"""


@pytest.mark.skipif(sys.platform == "win32", reason="it suspends nodes with a signal")
def test_a_drivers_thread_is_refused_once_its_node_is_cut_off(tmp_path: Path) -> None:
    assert output_of(CUT_OFF, tmp_path) == "accepted Unreachable\n"
