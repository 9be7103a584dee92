"""The story of docs/guides/lan.md, with the page's own programs and commands.

Each machine is a network namespace with a host name and a folder of its own. They find each other by multicast.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.integration.releases.workers import kill_family, until
from tests.namespaces import Host, lan

PAGE = (Path(__file__).parents[3] / "docs/guides/lan.md").read_text()
SECTION = PAGE.partition("## Deploying code and working off a backlog")[2].partition("\n## ")[0]
PROGRAMS = dict(re.findall(r"```python\n# (\S+)\n(.*?)```", SECTION, re.DOTALL))
[[EXPORT, ON_HUB, ON_GPU], [DEPLOY, ADD, FIND]] = map(
    str.splitlines, re.findall(r"```sh\n(.*?)```", SECTION, re.DOTALL)
)

TEXTS = [*(f"report number {number}" for number in range(79)), "a cup of green tea"]

RECORDING = """

import os, time, ringcast
_embed = embed

def embed(text):
    job = ringcast.current_job()
    with open("embedded", "a") as lines:
        lines.write(f"{text}|EDITION|{os.environ['CUDA_VISIBLE_DEVICES']}|{job and job.id}\\n")
    if not os.path.exists("hurry"):
        time.sleep(2)
    return _embed(text)
"""
"""Added to model.py, so that a backlog lasts, and each machine notes its work in its own folder."""


class LabMachine:
    def __init__(self, name: str, host: Host, folder: Path, variables: Mapping[str, str]) -> None:
        self.name = name
        self.host = host
        self.home = folder / name
        self.home.mkdir()
        self.process: subprocess.Popen[bytes] | None = None
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self._environment = {"PATH": path, "HOME": str(self.home), "PYTHONUNBUFFERED": "1", **variables}

    def _command(self, line: str) -> list[str]:
        return self.host.command("unshare", "--uts", "bash", "-c", f"hostname {self.name}\n{line}")

    def run(self, line: str, code: int = 0) -> str:
        command = self._command(line)
        done = subprocess.run(
            command, cwd=self.home, env=self._environment, capture_output=True, text=True, timeout=300
        )
        assert done.returncode == code, f"$ {line}\n{done.stdout}\n{done.stderr}"
        return done.stdout if code == 0 else done.stderr

    def boot(self, program: str | None = None) -> None:
        self.host.plug_in()
        command = self._command(f"{EXPORT}\n{program or (ON_HUB if self.name == 'hub' else ON_GPU)}")
        with (self.home / "log").open("ab") as log:
            self.process = subprocess.Popen(command, cwd=self.home, env=self._environment, stdout=log, stderr=log)

    def lose_power(self) -> None:
        self.host.unplug()  # first, so that no connection is closed in an orderly way
        if self.process is not None:
            kill_family(self.process)

    def shut_down(self) -> None:
        self.lose_power()
        print(f"---- {self.name}", *self.lines("log"), sep="\n")

    def lines(self, name: str) -> list[str]:
        path = self.home / name
        return path.read_text().splitlines() if path.exists() else []

    @property
    def starts(self) -> int:
        return sum(line.startswith("ringcast ") for line in self.lines("log"))

    @property
    def work(self) -> list[list[str]]:
        """The text, the edition of the code, the device and the job of each call of the model."""
        return [line.split("|") for line in self.lines("embedded")]


def tell_story(folder: Path, model: str, query: str, variables: Mapping[str, str]) -> None:
    """`model` is the source of model.py, with which `query` must find the text about tea."""
    with lan(4) as hosts, contextlib.ExitStack() as cleanup:
        names = ("hub", "desk", "tower", "laptop")
        machines = [LabMachine(name, host, folder, variables) for name, host in zip(names, hosts, strict=True)]
        for machine in machines[:3]:
            cleanup.callback(machine.shut_down)
        _story(machines, model, query)


WEB_SERVER = """
import library
from ringcast import Node, run

async def main():
    async with Node(store="sqlite:///lab.db") as node:
        await node.ref(library.Index, "all").add("tea", [1.0])
        print("ringcast serves")
        await node.serve_forever()

run(main())
"""


def deploy_beside_a_web_server(folder: Path) -> None:
    """The hub has the store and is no worker, so a worker must check the file of another machine."""
    with lan(3) as hosts, contextlib.ExitStack() as cleanup:
        names = ("hub", "desk", "tower")
        hub, desk, tower = (LabMachine(name, host, folder, {}) for name, host in zip(names, hosts, strict=True))
        for name, source in {**PROGRAMS, "web.py": WEB_SERVER}.items():
            (hub.home / name).write_text(source)
        hub.run("ringcast secret new lab.secret")
        for machine in (desk, tower):
            shutil.copy2(hub.home / "lab.secret", machine.home)
        for machine in (hub, desk, tower):
            cleanup.callback(machine.shut_down)
            machine.boot("python web.py" if machine is hub else None)
        until(lambda: hub.starts and desk.starts and tower.starts)

        deploy = DEPLOY.replace("hub:7400", f"{desk.host.address}:7400")
        said = hub.run(deploy)
        assert re.search(r"Checked 1 state.* in the SQLite file of .*hub", said)
        assert re.search(r"hub .* restart it yourself", said)
        (hub.home / "library.py").write_text(PROGRAMS["library.py"].replace("str, list[float]", "str, dict[str, str]"))
        assert "library.Index" in hub.run(deploy, code=1)
        hub.lose_power()
        (desk.home / "library.py").touch()
        assert re.search(r"hub.*SQLite store|SQLite file of .*hub", desk.run(deploy, code=1))


def _story(machines: Sequence[LabMachine], model: str, query: str) -> None:
    hub, desk, tower, laptop = machines
    lab = hub, desk, tower
    address = f"{hub.host.address}:7400"
    deploy = DEPLOY.replace("hub:7400", address)

    def edit(edition: str) -> None:
        (laptop.home / "model.py").write_text(model + RECORDING.replace("EDITION", edition))

    def jobs(status: str) -> list[dict[str, str]]:
        line = f"ringcast runs list library.ingest --status {status} --limit 1000 --json"
        return list(json.loads(laptop.run(f"{line} --node {address} --secret lab.secret --timeout 30"))["runs"])

    # Three empty machines, and one deployment.
    laptop.run("ringcast secret new lab.secret")
    for machine in lab:
        shutil.copy2(laptop.home / "lab.secret", machine.home)
        machine.boot()
    until(lambda: all(machine.starts for machine in lab))
    for name, source in PROGRAMS.items():
        (laptop.home / name).write_text(source)
    edit("first")
    assert "runs on 3 workers" in laptop.run(deploy)

    # A backlog on the devices, and a power cut of the whole lab.
    (laptop.home / "texts.txt").write_text("\n".join(TEXTS))
    laptop.run(ADD)
    until(lambda: len(desk.work) >= 3 and len(tower.work) >= 3)
    ended = jobs("done")
    for machine in lab:
        machine.lose_power()
    before_the_cut = len(desk.work) + len(tower.work)
    assert ended
    assert before_the_cut < len(TEXTS) / 2
    for machine in reversed(lab):
        machine.boot()
    until(lambda: len(desk.work) + len(tower.work) > before_the_cut + 4)

    # An edit that one machine cannot import, and then a good one while a machine is off.
    edit("second")
    with (laptop.home / "model.py").open("a") as source:
        source.write("import socket\nif socket.gethostname() == 'tower': import missing_package\n")
    assert re.search(r"tower .* No module named 'missing_package'", laptop.run(deploy, code=1))
    tower.lose_power()
    before_the_edit = len(tower.work)
    edit("second")
    said = laptop.run(deploy)
    assert "No findings" in said
    assert "runs on 2 workers" in said
    tower.boot()
    until(lambda: len(tower.work) > before_the_edit)
    for machine in lab:
        (machine.home / "hurry").touch()
    until(lambda: len(jobs("done")) == len(TEXTS), 300)

    runs = Counter(text for text, *_ in desk.work + tower.work)
    assert runs.keys() == set(TEXTS)
    attempts = Counter(job for *_, job in desk.work + tower.work)
    assert [attempts[job["id"]] for job in ended] == [1] * len(ended)
    assert runs.total() - len(TEXTS) <= 3, "only the three jobs that were running when power was lost may start over"
    assert {edition for _, edition, *_ in tower.work[before_the_edit:]} == {"second"}
    assert {edition for _, edition, *_ in desk.work} == {"first", "second"}
    assert {device for _, _, device, _ in desk.work + tower.work} == {"0"}
    assert hub.work == []
    assert laptop.run(FIND.replace("green tea", query)) == f"{TEXTS[-1]}\n"
