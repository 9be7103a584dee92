"""A setting that cannot be honoured stops the start, and the nearest one that can does not."""

from __future__ import annotations

import copy
import os
import pickle
from dataclasses import dataclass, replace
from inspect import signature
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from ringcast import Client, ConfigError, Dns, Node, NodeConfig, Seeds, Zeroconf
from ringcast.runtime.cli.commands import cli
from ringcast.runtime.node.labels import labels_of_options
from ringcast.runtime.node.start_checks import check_start
from ringcast.security.secret import find_secret

# ---- RINGCAST_CONFIG ----


@dataclass(frozen=True)
class PatientConfig(NodeConfig):
    ask_timeout: float = 30.5


EXPLICIT_DEFAULT = NodeConfig(ask_timeout=30.0)


@pytest.mark.parametrize(
    ("config", "ask_timeout"),
    [
        (None, 5),
        (NodeConfig(), 5),
        (NodeConfig(drain_timeout=120), 5),
        (replace(NodeConfig(), drain_timeout=120), 5),
        (pickle.loads(pickle.dumps(NodeConfig())), 5),
        (NodeConfig(ask_timeout=7), 7),
        (EXPLICIT_DEFAULT, 30),
        (PatientConfig(30.0), 30),
        (replace(EXPLICIT_DEFAULT, drain_timeout=120), 30),
        (copy.deepcopy(EXPLICIT_DEFAULT), 30),
        (pickle.loads(pickle.dumps(EXPLICIT_DEFAULT)), 30),
        (PatientConfig(), 30.5),
    ],
)
def test_the_variable_fills_the_fields_that_the_code_has_not_given(
    config: NodeConfig | None, ask_timeout: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RINGCAST_CONFIG", "ask_timeout=5,pickle=false")
    found = Node(discovery=[], config=config)._options.config
    assert found == replace(config or NodeConfig(), ask_timeout=ask_timeout, pickle=False)


def test_the_fields_are_given_by_name() -> None:
    with pytest.raises(TypeError, match="positional"):
        NodeConfig(30.0)  # type: ignore[call-arg]


def test_a_switch_takes_no_text() -> None:
    with pytest.raises(ConfigError, match="True or False"):
        NodeConfig(client_tracebacks="false")  # type: ignore[arg-type]


def test_a_switch_at_its_default_counts_as_given(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_CONFIG", "client_tracebacks=true job_memory=1Gi")
    assert (
        Node(discovery=[], config=NodeConfig(client_tracebacks=False, job_memory=None))._options.config == NodeConfig()
    )
    assert "ask_timeout" in signature(NodeConfig).parameters


@pytest.mark.parametrize(
    "config",
    [
        replace(NodeConfig(client_tracebacks=False, job_memory=None), drain_timeout=120),
        replace(replace(NodeConfig(job_memory=None), client_tracebacks=False)),
        replace(PatientConfig(), client_tracebacks=False, job_memory=None),
    ],
)
def test_replace_keeps_and_adds_given_defaults(config: NodeConfig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_CONFIG", "client_tracebacks=true job_memory=1Gi copy_local=false")
    assert Node(discovery=[], config=config)._options.config == replace(config, copy_local=False)


def test_a_wrong_variable_is_refused_beside_the_code(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_CONFIG", "job_memroy=1Gi")
    with pytest.raises(ConfigError, match="did you mean job_memory"):
        Node(discovery=[], config=NodeConfig(drain_timeout=120))


# ---- a secret without listen ----


@pytest.mark.parametrize("discovery", [None, [Seeds(["127.0.0.1:1", "node-b:7400"])], [Dns("shop", 7400)]])
async def test_a_secret_without_listen_stops_the_start(discovery: Any) -> None:
    node = Node(secret=os.urandom(32), discovery=discovery)  # A command may import a module that creates one.
    with pytest.raises(ConfigError, match=r"no listen.*RINGCAST_LISTEN=0.0.0.0:7400.*RINGCAST_LISTEN=127.0.0.1:0"):
        await node.start()


def test_one_machine_needs_no_listen(monkeypatch: pytest.MonkeyPatch) -> None:
    here = [Seeds(["localhost:1"]), Zeroconf(["127.0.0.1"]), Dns("localhost", 1)]
    check_start(Node(secret=os.urandom(32), discovery=[])._options)
    check_start(Node(secret=os.urandom(32), discovery=here)._options)
    check_start(Node(secret=os.urandom(32), listen="127.0.0.1:0")._options)
    check_start(Node()._options)
    monkeypatch.setenv("RINGCAST_SECRET_FILE", str(find_secret(None)[1]))
    check_start(Node()._options)


# ---- misspelt variables ----


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("DATADIR", "DATA_DIR"),
        ("data_dir", "DATA_DIR"),
        ("DATA_PATH", "DATA_DIR"),
        ("SPLITBRAIN", "SPLIT_BRAIN"),
        ("LISTN", "LISTEN"),
        ("SOTRE", "STORE"),
        ("LGO", "LOG"),
        ("LABEL", "LABELS"),
        ("SECRET_FIEL", "SECRET_FILE"),
        ("STORE_DURABEL", "STORE_DURABLE"),
        ("STORE_URL", "STORE"),
        ("CLUSTER_NAME", "CLUSTER"),
        ("SECRET_PATH", "SECRET_FILE"),
        ("HTTP_TOKEN", "HTTP_TOKEN_FILE"),
        ("SEEDS", "DISCOVERY=seeds:HOST:PORT"),
    ],
)
def test_a_misspelt_variable_is_refused_without_its_value(
    name: str, meant: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(f"RINGCAST_{name}", "hush")
    with pytest.raises(ConfigError, match=rf"RINGCAST_{name} .*did you mean RINGCAST_{meant}\?") as refusal:
        Node(discovery=[])
    assert "hush" not in str(refusal.value)


def test_other_variables_are_no_mistakes(monkeypatch: pytest.MonkeyPatch) -> None:
    links = ["SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_HTTP", "PORT", "PORT_7400_TCP", "PORT_7400_UDP_ADDR"]
    services = [f"{service}{link}" for service in ("", "HTTP_", "DISCOVERY_") for link in links]
    for name in (*services, "XYZZY", "VERSION", "EAGER", "STORE_REPLICA", "STORE_URL"):
        monkeypatch.setenv(f"RINGCAST_{name}", "memory:")
    monkeypatch.setenv("RINGCAST_DATADIR", "")
    monkeypatch.setenv("RINGCAST_DEVICE", "0,1")
    assert Node(discovery=[], store=os.environ["RINGCAST_STORE_URL"])._options.has_store


@pytest.mark.parametrize("name", ["HOST", "SECRET_ARN", "SECRET_ID", "OLD_SECRET", "CLUSTER_ID"])
def test_an_application_may_have_variables_of_its_own(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(f"RINGCAST_{name}", "its own")
    Node(discovery=[])


@pytest.mark.parametrize("value", ["GPU:0", "camera:0=1"])
def test_devices_that_are_declared_in_the_singular_are_refused(value: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_DEVICE", value)
    with pytest.raises(ConfigError, match="did you mean RINGCAST_DEVICES"):
        Node(discovery=[])


# ---- labels ----


@pytest.mark.parametrize(
    ("text", "labels"),
    [
        ("room=cellar gpu=1", {"room": "cellar", "gpu": "1"}),
        ("room='cellar' 'gpu'='1'", {"room": "cellar", "gpu": "1"}),
        ('"room=cellar, gpu = 1"', {"room": "cellar", "gpu": "1"}),
        ("room='living room' gpu=1", {"room": "living room", "gpu": "1"}),
        ("room= gpu=1,c++", {"room": "", "gpu": "1", "c++": ""}),
        ("room=Ann's living room,key=YQ==", {"room": "Ann's living room", "key": "YQ=="}),
        ('room=the "big" one #2;3,path=C:\\lab', {"room": 'the "big" one #2;3', "path": "C:\\lab"}),
        ("note='a, b;c=d e=f'", {"note": "a, b;c=d e=f"}),
    ],
)
def test_labels_are_read_as_they_were_meant(text: str, labels: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_LABELS", text)
    assert Node(discovery=[])._options.labels == labels


@pytest.mark.parametrize(
    "text",
    [
        "room=cellar;gpu=1",
        "my room=cellar",
        "zone a",
        "zone:a,gpu:1",
        '{"zone": "a"}',
        'a="b',
        "=a",
        "a=1,a=2",
        "a=1; b=2",
        "a=1 and b=2",
        'a=1;"b"=2',
        "a=\"'1'\"",
        'a=\\"1\\"',
    ],
)
def test_labels_that_cannot_be_read_are_refused(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_LABELS", text)
    with pytest.raises(ConfigError, match=r"RINGCAST_LABELS=.*It takes room=cellar,gpu=1"):
        Node(discovery=[])
    assert Node(discovery=[], labels={"room": text})._options.labels == {"room": text}


def test_the_option_reads_labels_like_the_variable() -> None:
    options = ["a=1,b=2", 'c="3" d=4', "zones=a,b", "a=5"]
    assert labels_of_options(options) == {"a": "5", "b": "2", "c": "3", "d": "4", "zones": "a,b"}


# ---- GPUs ----


@pytest.mark.parametrize("name", ["CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES"])
async def test_a_colleagues_gpu_stops_the_start(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(name, "2,3")
    node = Node(discovery=[], devices={"gpu:2": 1, "gpu:0": 1})  # A holder may import a module that creates one.
    with pytest.raises(ConfigError, match=f"gpu:0 .*{name}=2,3.*RINGCAST_DEVICES=gpu:2,gpu:3"):
        await node.start()


@pytest.mark.parametrize("visible", ["", "-1", "2, 3,GPU-8932", "GPU-8932f937-d72c,2"])
def test_a_node_may_declare_the_gpus_that_it_was_given(visible: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", visible)
    check_start(Node(discovery=[], devices={"gpu:2": 1, "gpu:GPU-8932f937": 1, "camera:0": 1})._options)


# ---- the cluster's name ----


@pytest.mark.parametrize("name", ['"shop"', "'shop'", "\u201cshop\u201d", '"shop', "shop ", " shop"])
def test_a_name_in_quotes_is_refused(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_CLUSTER", name)
    with pytest.raises(ConfigError, match=r"RINGCAST_CLUSTER=shop\. .*Node\(cluster="):
        Node(discovery=[])
    with pytest.raises(ConfigError, match="RINGCAST_CLUSTER"):
        Client(["127.0.0.1:1"])
    issue = ["secret", "issue", "--role=client", "--name=web", f"--out={tmp_path}/web"]
    result = CliRunner().invoke(cli, issue)
    assert (result.exit_code, "RINGCAST_CLUSTER" in result.output) == (2, True)

    # That is how such a cluster keeps its stored data.
    assert Node(discovery=[], cluster=name).cluster == name
    assert CliRunner().invoke(cli, [*issue, f"--cluster={name}"]).exit_code == 0


@pytest.mark.parametrize("name", ["Bob's shop", "students'", "shop\r"])
def test_other_names_are_kept(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_CLUSTER", name)
    assert Node(discovery=[]).cluster == name.removesuffix("\r")
