"""Replays the fuzz corpus: valid inputs, and inputs that once exposed a bug."""

from __future__ import annotations

import gc
import importlib.util
import subprocess
import sys
import tracemalloc
from pathlib import Path

import pytest

from tests.faults.fuzz.run import HERE
from tests.faults.fuzz.targets import TARGETS

CORPUS = HERE / "corpus"
FILES = sorted(file.relative_to(CORPUS) for file in CORPUS.glob("*/*"))
MOST = 512 * 1024
"""Bytes that a decoder's and a link's buffers may take, in addition to the decoded value."""


def test_each_target_has_a_corpus_and_each_corpus_a_target() -> None:
    assert {file.parts[0] for file in FILES} == set(TARGETS)
    assert sum((CORPUS / file).stat().st_size for file in FILES) < 256 * 1024


@pytest.mark.parametrize("file", FILES, ids=str)
def test_corpus_inputs_raise_only_documented_errors(file: Path) -> None:
    target, data = TARGETS[file.parts[0]], (CORPUS / file).read_bytes()
    target(data)
    gc.collect()
    tracemalloc.start()
    try:
        target(data)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < MOST + 100 * len(data)


@pytest.mark.slow
@pytest.mark.skipif(
    importlib.util.find_spec("atheris") is None, reason="atheris has wheels for CPython on Linux and x86-64 only"
)
def test_the_harness_runs() -> None:
    # Modules that are imported first are not instrumented, which saves most of the time. .ci/search instruments all.
    program = "from ringcast import Node; from tests.faults.fuzz.run import main; raise SystemExit(main())"
    done = subprocess.run(
        [sys.executable, "-c", program, "--seconds", "1", "preamble"],
        cwd=HERE.parents[2],
        capture_output=True,
        text=True,
        timeout=600,  # instrumenting the imports takes long on a busy machine
    )
    assert done.returncode == 0, done.stderr
    assert "found nothing" in done.stdout
