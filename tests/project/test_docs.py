"""The manual's programs run and print what it shows, and the names that it uses exist."""

import ast
import asyncio
import functools
import inspect
import os
import re
import shlex
import signal
import subprocess
import sys
import uuid
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import click
import pytest

import ringcast
from docs import generate, reference_pages, signatures
from ringcast import Actor, Certificates, Client, Node, NodeConfig, Seeds
from ringcast.discovery.messages.codec import Rejected
from ringcast.discovery.transport.seal import Unopened
from ringcast.runtime.cli.commands import cli
from ringcast.runtime.http.exposition import METRICS
from ringcast.security.secret import Secret, new_key
from tests import servers
from tests.postgresql_pair import pgbouncer

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
ENTRY_PAGE = ROOT / ".agents/skills/ringcast/SKILL.md"
PAGES = [ROOT / "README.md", ROOT / "SECURITY.md", ENTRY_PAGE, *sorted(DOCS.rglob("*.md"))]
MANUAL = sorted(str(page.relative_to(DOCS)) for page in DOCS.rglob("*.md"))
FOLDER_PAGES = sorted(
    str(page.relative_to(ROOT))
    for part in ("discovery", "runtime", "ringcast/interpreter")
    for page in (ROOT / part).rglob("README.md")
)
LIMIT = 60.0
SERVED_ELSEWHERE = {
    "blocking-code": ["sensors.py"],
    "django": ["shop/progress.py"],
    "lan": ["catalog.py"],
    "production": ["web.py"],
    "rooms": ["shop/asgi.py", "shop/urls.py"],
    "streams": ["kafka_log.py"],
    "tutorial": ["labels.py"],
}
"""The programs that need a web server, a LAN or a broker, by their page. Tests in integration/ run them."""
SILENT = {
    "agents": ["ag_ui_route.py", "support.py"],
    "jobs": ["tenants.py"],
    "programs/gateway": ["litestar_carts.py"],
    "programs/jobs": ["invoices.py", "thumbnails.py"],
}
"""The programs that only define something, by their page. The page shows no command for them, but they must run."""
PAGE_CHECKS = Path(__file__).with_name("page_checks")
"""Has a folder for each page whose programs are run by tests that the page does not show."""
FURTHER_PROGRAMS = sorted(Path(__file__).with_name("programs").glob("*.md"))
"""Programs that the manual leaves out, in the form of a page. Their key in the tables above is `programs/NAME`."""


@dataclass(frozen=True)
class Block:
    """A fenced block of a page."""

    line: int
    language: str
    text: str


def blocks(page: Path) -> list[Block]:
    text = page.read_text()
    fence = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
    return [Block(text.count("\n", 0, m.start()) + 1, m[1], m[2]) for m in fence.finditer(text)]


def steps(block: Block) -> Iterator[tuple[str, str]]:
    """Yield the commands of a console block, each with what it is to print."""
    for step in re.split(r"^\$ ", block.text, flags=re.MULTILINE)[1:]:
        command, _, output = step.partition("\n")
        yield command, output


def words(command: str) -> list[str]:
    first, *rest = shlex.split(command)
    ours = {"python": sys.executable, "ringcast": str(Path(sys.executable).with_name("ringcast"))}
    return [ours[first], *rest]


def fits(expected: str, printed: str) -> bool:
    """Compare, taking … for anything."""
    return re.fullmatch(".*".join(map(re.escape, expected.split("…"))), printed, re.DOTALL) is not None


@contextmanager
def session(folder: Path) -> Generator[Session]:
    made = Session(folder)
    try:
        yield made
    finally:
        made.end()


class Session:
    """A reader who follows a page: saves its programs in one folder and runs its commands there."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.background: list[subprocess.Popen[bytes]] = []
        kept = {name: value for name, value in os.environ.items() if not name.startswith("RINGCAST_")}
        # A cluster of its own, so that pages which run at the same time do not meet.
        self.environment = {**kept, "RINGCAST_CLUSTER": f"docs-{uuid.uuid4().hex}", "PYTHONPATH": str(folder)}

    def save(self, block: Block) -> str:
        named = re.match(r"# ((?:\w+/)?\w+\.py)\n", block.text)
        assert named, f"line {block.line}: a program's first line is its name, such as `# counter.py`"
        file = self.folder / named[1]
        if file.parent != self.folder:
            file.parent.mkdir(exist_ok=True)
            file.with_name("__init__.py").touch()
        file.write_text(block.text)
        return named[1]

    def run(self, command: str, expected: str) -> None:
        if command == "kill %1":
            self.end()
            return
        if command.endswith(" &"):
            process = subprocess.Popen(words(command[:-2]), cwd=self.folder, env=self.environment)
            self.background.append(process)
            return
        done = subprocess.run(
            words(command),
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=LIMIT,
        )
        assert done.returncode == 0, f"$ {command}\n{done.stdout}\n{done.stderr}"
        assert fits(expected, done.stdout), f"$ {command}\n{done.stdout}\nexpected:\n{expected}\n{done.stderr}"

    def end(self) -> None:
        ending, self.background = self.background, []
        for process in ending:
            process.send_signal(signal.SIGTERM)
        codes = [process.wait(LIMIT) for process in ending]
        assert codes == [0] * len(codes), "a background command did not end well"


def openssl_3() -> Path:
    """Return the program, which on macOS is Homebrew's, or skip the test."""
    homebrew = [Path(prefix, "opt/openssl@3/bin/openssl") for prefix in ("/opt/homebrew", "/usr/local")]
    openssl = next(filter(Path.exists, homebrew), None) or Path(servers.program("openssl"))
    version = subprocess.run([openssl, "version"], capture_output=True, text=True, check=True).stdout
    if version.startswith(("LibreSSL", "OpenSSL 1.")):
        pytest.skip(f"this test needs OpenSSL 3, not {version.strip()}")
    return openssl


@contextmanager
def plain_database() -> Iterator[str]:
    """Run PostgreSQL for the role that the pages name. The server's own is called ringcast, like the store's schema."""
    with servers.postgresql_server() as server:
        new_owner = "CREATE ROLE shop LOGIN CREATEDB; ALTER DATABASE postgres OWNER TO shop"
        subprocess.run([servers.program("psql"), "-qX", server.address, "-c", new_owner], check=True)
        yield server.address.replace("//ringcast@", "//shop@")


@contextmanager
def hosted_database(example: str, folder: Path) -> Generator[dict[str, str]]:
    """Run PostgreSQL behind a pooler that insists on TLS. Yield its variables, with the parameters of `example`."""
    cert, key = folder / "host.pem", folder / "host.key"
    request = shlex.split("req -x509 -newkey rsa:2048 -noenc -subj /CN=db -addext subjectAltName=IP:127.0.0.1")
    subprocess.run([openssl_3(), *request, "-out", cert, "-keyout", key], capture_output=True, check=True)
    with servers.postgresql_server() as server, pgbouncer(server, "transaction", install=True) as pooler:
        pooler.kill()
        settings = Path(pooler.command[-1])
        with settings.open("a") as lines:
            lines.write("client_tls_sslmode = require\n")
            for name, file in {"cert": cert, "key": key}.items():
                readable = settings.with_name(file.name)  # the pooler may run as another user
                readable.write_text(file.read_text())
                lines.write(f"client_tls_{name}_file = {readable}\n")
        pooler.start()
        yield {"DATABASE_URL": f"{pooler.address}?{example.partition('?')[2]}", "PGSSLROOTCERT": str(cert)}


@pytest.mark.slow
@pytest.mark.parametrize(
    "page",
    [str(page.relative_to(ROOT)) for page in [*PAGES[1:], *FURTHER_PROGRAMS] if "```python" in page.read_text()],
)
def test_programs_in_the_docs_print_the_output_shown(page: str, tmp_path: Path) -> None:
    """The README's program needs a shell: `integration/test_tutorial.py` runs it."""
    programs: dict[str, str] = {}
    commands: list[str] = []
    with ExitStack() as hosts, session(tmp_path) as reader:
        for block in blocks(ROOT / page):
            if re.fullmatch(r"export DATABASE_URL='.*:5432/\w+'\n", block.text):  # PostgreSQL's own port
                reader.environment["DATABASE_URL"] = hosts.enter_context(plain_database())
            elif address := re.fullmatch(r"export DATABASE_URL='(.*)'\n", block.text):
                reader.environment |= hosts.enter_context(hosted_database(address[1], tmp_path))
            elif block.text.startswith("export REDIS_URL="):
                reader.environment["REDIS_URL"] = hosts.enter_context(servers.redis_server()).address
            elif block.language == "python":
                programs[reader.save(block)] = block.text
            elif block.language == "console":
                for command, expected in steps(block):
                    commands.append(command)
                    reader.run(command, expected)
        key = f"programs/{Path(page).stem}" if ROOT / page in FURTHER_PROGRAMS else Path(page).stem
        for name in SILENT.get(key, ()):
            commands.append(f"python {name}")
            reader.run(commands[-1], "")
        for check in sorted(PAGE_CHECKS.glob(f"{key}/*.py")):
            programs[check.name] = check.read_text()
            (tmp_path / check.name).write_text(programs[check.name])
            commands.append(f"python -m pytest -q {check.name}")
            reader.run(commands[-1], "… passed…")
    assert programs
    imported = {f"{name}.py" for text in programs.values() for name in re.findall(r"^from (\w+) import", text, re.M)}
    imported.add("conftest.py")
    # A package's module is used by its dotted name: in an import, a setting or a command.
    all_text = "\n".join([*programs.values(), *commands])
    for name in programs:
        if "/" in name and name.removesuffix(".py").replace("/", ".") in all_text:
            imported.add(name)
    imported.update(SERVED_ELSEWHERE.get(key, ()))
    assert [name for name in programs if not any(name in c for c in commands) and name not in imported] == []


WORKERS_IN_PROSE = {
    "guides/jobs.md": "ringcast up exports",
    "guides/tasks.md": "ringcast up",
    "guides/gateway.md": "ringcast up carts",
    "operations/deploy.md": "ringcast up shop",
}
"""The nodes that a page tells its reader to start, outside of its console blocks."""


@pytest.mark.slow
@pytest.mark.parametrize(("page", "worker"), WORKERS_IN_PROSE.items())
def test_programs_also_work_beside_the_node_that_their_page_names(page: str, worker: str, tmp_path: Path) -> None:
    address = f"127.0.0.1:{servers.free_port()}"
    with session(tmp_path) as reader:
        # A default secret and a default store of its own, and a seed in place of multicast.
        reader.environment |= {"XDG_DATA_HOME": str(tmp_path), "RINGCAST_DISCOVERY": f"seeds:{address}"}
        for block in blocks(DOCS / page):
            if block.language == "python":
                reader.save(block)
        command = words(f"{worker} --listen {address} --json")
        with subprocess.Popen(command, cwd=tmp_path, env=reader.environment, stdout=subprocess.PIPE) as node:
            try:
                assert node.stdout is not None
                assert b"ready" in node.stdout.readline()
                for block in blocks(DOCS / page):
                    for typed, expected in steps(block) if block.language == "console" else ():
                        reader.run(typed, expected)
            finally:
                node.terminate()


@pytest.mark.slow
def test_the_program_in_the_package_docstring_keeps_its_state(tmp_path: Path) -> None:
    [program] = re.findall(r"```python\n(.*?)```", ringcast.__doc__ or "", re.DOTALL)
    (tmp_path / "bank.py").write_text(program)
    with session(tmp_path) as reader:
        reader.run("python bank.py", "500\n")
        reader.run("python bank.py", "1000\n")


def test_the_names_in_the_package_docstring_are_exported() -> None:
    named = set(re.findall(r"`(\w+)`", ringcast.__doc__ or ""))
    assert "Node" in named
    assert named <= set(ringcast.__all__)


def test_the_generated_pages_are_current() -> None:
    stale = [file.name for file, text in generate.pages().items() if file.read_text("utf-8") != text]
    assert stale == [], "run `python -m docs.generate`"


@pytest.mark.parametrize("cls", [Node, Client, ringcast.Context, ringcast.BlockingClient, ringcast.RunHandle])
def test_the_signatures_have_every_method_of_the_main_classes(cls: type[object]) -> None:
    entries = (DOCS / "reference/signatures.md").read_text("utf-8").split("\n\n")
    [entry] = [entry for entry in entries if re.search(rf"^class {cls.__name__}\b", entry, re.MULTILINE)]
    methods = {name for name, _ in inspect.getmembers(cls, inspect.isfunction) if not name.startswith("_")}
    assert methods - signatures.INTERNAL <= set(re.findall(r"def (\w+)", entry))


def test_the_entry_page_has_the_main_names_of_the_package_docstring() -> None:
    main_names = (ringcast.__doc__ or "").partition("main names")[2].partition("Further names")[0]
    table = ENTRY_PAGE.read_text().partition("## The main names")[2].partition("```")[0]
    first_column = "".join(re.findall(r"^\| (`.*?) \|", table, re.MULTILINE))
    assert first_column
    assert set(re.findall(r"`(\w+)`", first_column)) == set(re.findall(r"`(\w+)`", main_names))


def test_the_methods_that_the_entry_page_names_exist() -> None:
    for name, cls in {"node": Node, "context": ringcast.Context}.items():
        named = set(re.findall(rf"\b{name}\.(\w+)", ENTRY_PAGE.read_text()))
        assert named
        assert named <= set(dir(cls))


def test_commands_in_the_pages_exist_with_their_options() -> None:
    """This covers the commands that cannot run here, because they need other machines or a browser."""
    lines: list[str] = []
    for page in PAGES:
        lines += re.findall(r"`ringcast ([a-z][^`]*)`", page.read_text())
        for block in blocks(page):
            if block.language == "sh":
                lines += re.findall(r"(?m)^[^#\n]*?(?<!\S)ringcast ([a-z][^#&\n]*)", block.text.replace("\\\n", ""))
    assert lines
    for line in lines:
        command: click.Command = cli
        rest = line.split()
        while rest and isinstance(command, click.Group):
            assert rest[0] in command.commands, line
            command = command.commands[rest.pop(0)]
        options = {name for parameter in command.params for name in parameter.opts}
        assert {word for word in rest if re.match(r"--\w", word)} <= options | {"--help"}, line


def test_prose_is_wrapped() -> None:
    for page in PAGES:
        prose = re.sub(r"^```.*?^```$", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
        assert [line for line in prose.splitlines() if len(line) > 120 and not line.startswith("|")] == [], page.name


@pytest.mark.parametrize("cls", [Node, Client, NodeConfig])
def test_every_option_is_described_for_the_reference(cls: type[object]) -> None:
    described = re.findall(r"^\s+(\w+): ", f"{cls.__doc__}\n{cls.__init__.__doc__}", re.MULTILINE)
    assert set(inspect.signature(cls).parameters) <= set(described)


def test_every_variable_is_described() -> None:
    code = "".join(f.read_text() for part in ("runtime", "ringcast/security") for f in (ROOT / part).rglob("*.py"))
    code += (ROOT / "ringcast/testing.py").read_text()
    described = set(re.findall(r"RINGCAST_\w+", (DOCS / "reference/configuration.md").read_text()))
    for_child_processes = {"RINGCAST_GROUP", "RINGCAST_TEST_DATA", "RINGCAST_REMOVED_SECRET"}  # only ringcast sets them
    assert described == set(re.findall(r'"(RINGCAST_\w+)"', code)) - for_child_processes


def test_the_reference_has_every_public_name_and_metric_and_finds_log_events() -> None:
    pages = reference_pages.pages({})
    assert set(ringcast.__all__) <= set(re.findall(r":: (?:ringcast\.)?(\w+)\n", "".join(pages.values())))
    assert set(re.findall(r"``ringcast_(\w+)``", pages["Metrics"])) == METRICS.keys()
    assert "node has joined\n     - info\n     - ``" in pages["Log events"]
    assert "messages of a topic could not be sent" in pages["Log events"]  # logged through a variable


def test_decisions_name_their_alternatives() -> None:
    sections = (DOCS / "internals/decisions.md").read_text().split("\n### ")[1:]
    assert sections
    for section in sections:
        assert "\nRejected: " in section, section


def test_the_rejected_alternatives_of_a_part_are_in_its_modules_docstring() -> None:
    """A change to the module meets them there. A README beside the source is only a map."""
    pages = [page for page in FOLDER_PAGES if re.search("Rejected:|# Design decisions", (ROOT / page).read_text())]
    assert pages == []
    files = [file for part in ("actors", "discovery", "runtime", "ringcast") for file in (ROOT / part).rglob("*.py")]
    deciding = {file: text for file in files if "Rejected: " in (text := file.read_text("utf-8"))}
    assert deciding
    for file, text in deciding.items():
        docstring = ast.get_docstring(ast.parse(text)) or ""
        assert text.count("Rejected: ") == docstring.count("Rejected: "), file


def test_every_page_is_in_the_index() -> None:
    index = (DOCS / "README.md").read_text()
    assert [page for page in MANUAL if page != "README.md" and f"({page})" not in index] == []


@functools.cache
def members_of_classes() -> dict[str, set[str]]:
    """Return the methods and annotated fields of every class, by its name."""
    found: dict[str, set[str]] = {}
    for part in ("actors", "discovery", "runtime", "ringcast/security"):
        for file in (ROOT / part).rglob("*.py"):
            for node in ast.walk(ast.parse(file.read_text())):
                if isinstance(node, ast.ClassDef):
                    members = found.setdefault(node.name, set())
                    members.update(n.name for n in node.body if isinstance(n, ast.FunctionDef | ast.AsyncFunctionDef))
                    members.update(
                        n.target.id
                        for n in node.body
                        if isinstance(n, ast.AnnAssign) and isinstance(n.target, ast.Name)
                    )
    return found


def test_an_authority_of_your_own_is_made_as_the_page_says(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(openssl_3().parent), prepend=os.pathsep)
    [script] = [block.text for block in blocks(DOCS / "operations/security.md") if "openssl" in block.text]
    subprocess.run(["sh", "-e"], input=script, cwd=tmp_path, text=True, capture_output=True, check=True, timeout=LIMIT)
    subprocess.run(
        ["sh", "-e"], input=A_CLIENT, cwd=tmp_path, text=True, capture_output=True, check=True, timeout=LIMIT
    )
    made = Certificates(ca=tmp_path / "ca.pem", cert=tmp_path / "web-1.pem", key=tmp_path / "web-1.key")
    asyncio.run(_nodes_and_a_client_meet(made, tmp_path / "till.credential"))


A_CLIENT = """
cat > till.ext <<END
subjectAltName = URI:ringcast://shop/client/till
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
extendedKeyUsage = clientAuth
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid
END
openssl req -new -newkey ed25519 -noenc -subj "/CN=till" -keyout till.key -out till.csr
openssl x509 -req -in till.csr -CA ca.pem -CAkey ca.key -days 90 -extfile till.ext -out till.pem
umask 077
cat till.pem till.key ca.pem > till.credential
"""


class Greeter(Actor, expose=True):
    async def caller(self) -> str:
        return str(self.context.caller)


async def _nodes_and_a_client_meet(tls: Certificates, credential: Path) -> None:
    secret = Secret((new_key(1),)).render().encode()
    async with Node(cluster="shop", secret=secret, tls=tls, discovery=[]) as one:
        seeds = [Seeds([one.address])]
        async with Node(cluster="shop", secret=secret, tls=tls, discovery=seeds, hosts=[]) as other:
            await other.wait_for_members(2, LIMIT)
            assert {node.id.partition(".")[0] for node in (one, other)} == {"web-1"}
            async with Client([one.address], credential=credential) as client:
                assert await client.ref(Greeter, "one").caller() == "client till of cluster 'shop'"


def test_counts_that_the_security_page_names_exist() -> None:
    table = (DOCS / "reference/security.md").read_text().partition("| Counter | Counts |")[2].partition("## ")[0]
    named = set(re.findall(r"`(\w+)`", table))
    assert named
    code = "".join(file.read_text() for part in ("runtime", "discovery") for file in (ROOT / part).rglob("*.py"))
    words = set(re.findall(r"\w+", code)) | {unopened.name.lower() for unopened in Unopened}
    words |= {rejected.name.lower() for rejected in Rejected}
    assert {name for name in named if name.removeprefix("membership_") not in words} == set()


@pytest.mark.parametrize("page", [*MANUAL, *(f"../{page}" for page in FOLDER_PAGES)])
def test_files_and_methods_that_a_page_names_exist(page: str) -> None:
    """Pages name code as `runtime/routing/router.py` and `Router.ask`: both must be there."""
    text = (DOCS / page).read_text()
    files = re.findall(r"`((?:actors|discovery|runtime|security|ringcast)/[\w/]+\.py)`", text)
    assert [file for file in files if not (ROOT / file).is_file()] == []
    members = members_of_classes()
    named = re.findall(r"`([A-Z]\w+)\.([a-z]\w*)[`(]", text)
    assert [f"{cls}.{name}" for cls, name in named if name not in members.get(cls, ())] == []
