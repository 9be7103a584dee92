"""The LAN guide's story with a real model, whose libraries only ``.ci/full models`` installs."""

import importlib
import importlib.util
from pathlib import Path

import pytest

from tests.integration.releases.lab_story import tell_story
from tests.namespaces import why_not

pytestmark = pytest.mark.slow

MODEL = """
import functools, os
import numpy, onnxruntime, tokenizers

@functools.cache
def load():
    tokenizer = tokenizers.Tokenizer.from_file(os.environ["TOKENIZER"])
    tokenizer.padding = None
    return tokenizer.compile(), onnxruntime.InferenceSession(os.environ["WEIGHTS"])

def embed(text):
    tokenizer, session = load()
    ids = numpy.array([tokenizer.encode_batch([text])[0].ids], numpy.int64)
    inputs = {"input_ids": ids, "attention_mask": numpy.ones_like(ids), "token_type_ids": numpy.zeros_like(ids)}
    vector = session.run(None, inputs)[0][0].mean(axis=0)
    return (vector / numpy.linalg.norm(vector)).tolist()
"""


@pytest.mark.skipif(importlib.util.find_spec("onnxruntime") is None, reason="`.ci/full models` installs onnxruntime")
def test_the_lab_finds_a_text_by_its_meaning(tmp_path: Path) -> None:
    if reason := why_not():
        pytest.skip(reason)
    # The lab has no route to the model hub.
    download = importlib.import_module("huggingface_hub").hf_hub_download
    files = {"TOKENIZER": "tokenizer.json", "WEIGHTS": "onnx/model.onnx"}
    paths = {variable: download("Xenova/all-MiniLM-L6-v2", name) for variable, name in files.items()}
    tell_story(tmp_path, MODEL, "something hot to drink", paths)
