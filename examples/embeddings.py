"""A web service that embeds texts, with one copy of the model on each node.

    pip install fastapi uvicorn httpx numpy onnxruntime huggingface_hub 'tokenizers>=1'
    python examples/embeddings.py

Expect ``Closest to 'a hot drink': green tea``. The first run downloads the model, about 90 MB, from Hugging Face. To
serve for longer, run this on several ports of one machine, and then restart the processes one at a time:

    uvicorn --app-dir examples --port 8000 embeddings:app
    curl 'localhost:8000/embed?text=tea'

On several machines, also set ``RINGCAST_LISTEN=0.0.0.0:7400``, and give each the same ``RINGCAST_SECRET_FILE``.
docs/guides/devices.md explains the parts.
"""

import asyncio
import importlib
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx
import numpy as np
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse, StreamingResponse
from numpy.typing import NDArray

from ringcast import Actor, CallError, Node, batched, handler, props, run

MODEL = "Xenova/all-MiniLM-L6-v2"
STREAM_BATCH = 8

Vectors = NDArray[np.float32]


class Model:
    """Ordinary blocking code. It runs in a process of its own, and only that process imports the libraries."""

    def __init__(self) -> None:
        hub = importlib.import_module("huggingface_hub")
        onnxruntime = importlib.import_module("onnxruntime")
        tokenizers = importlib.import_module("tokenizers")

        tokenizer = tokenizers.Tokenizer.from_file(hub.hf_hub_download(MODEL, "tokenizer.json"))
        tokenizer.padding = tokenizers.Padding()  # to the longest text of each batch
        tokenizer.truncation = tokenizers.Truncation(256)
        self._tokenizer = tokenizer.compile()

        options = onnxruntime.SessionOptions()
        options.add_session_config_entry("session.intra_op.allow_spinning", "0")  # leave idle cores to the node
        self._session = onnxruntime.InferenceSession(hub.hf_hub_download(MODEL, "onnx/model.onnx"), options)

    def encode(self, texts: list[str]) -> Vectors:
        """Return a row of length 1 for each text, in the direction of the mean of its tokens."""
        encodings = self._tokenizer.encode_batch(texts)
        ids = np.array([encoding.ids for encoding in encodings], np.int64)
        mask = np.array([encoding.attention_mask for encoding in encodings], np.int64)
        inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)}
        try:
            tokens = self._session.run(None, inputs)[0]
        except Exception as error:  # onnxruntime's own exceptions have no common base class
            raise RuntimeError(f"the model has failed: {error}") from error
        sums: Vectors = (tokens * mask[:, :, None]).sum(axis=1)
        return np.asarray(sums / np.linalg.norm(sums, axis=1, keepdims=True), np.float32)


class Embedder(Actor, name="embeddings.Embedder", restart_on=(RuntimeError,)):
    """Restarts with a new model when its own has failed. A broken one would answer fastest, and get most calls."""

    async def on_start(self) -> None:
        env = {"ORT_DISABLE_TELEMETRY": "1", "HF_HUB_DISABLE_TELEMETRY": "1"}
        async with asyncio.timeout(600):  # call_timeout does not limit the download and the load
            self._model = await self.context.isolate(Model, call_timeout=30, env=env)

    @handler(timeout=120)  # the first calls of a new cluster wait for the model to load
    async def embed(self, texts: list[str]) -> Vectors:
        return await self._model.call(Model.encode, texts)

    @handler(read_only=True, timeout=120)  # so that batches can run between its items
    async def embed_each(self, texts: list[str]) -> AsyncIterator[Vectors]:
        for start in range(0, len(texts), STREAM_BATCH):
            for vector in await self._model.call(Model.encode, texts[start : start + STREAM_BATCH]):
                yield vector


node = Node(cluster="embeddings-example")


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with node.lifespan(app):
        # For a model on a GPU, declare the node's devices, and add on=Device("gpu").
        pool = await node.pool(props(Embedder), per_node=1, name="embedders")
        app.state.pool = pool
        app.state.embed = batched(pool.embed, size=32, concurrency=4)
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/embed")
async def embed(text: str) -> list[float]:
    """Embed one text, in a batch with those of concurrent requests."""
    vector = await app.state.embed(text)
    return list(vector.tolist())


@app.post("/embed-each")
async def embed_each(texts: list[str]) -> StreamingResponse:
    """Embed many texts, and send a line of JSON for each as soon as it is ready."""
    lines = (json.dumps(vector.tolist()) + "\n" async for vector in app.state.pool.embed_each(texts))
    return StreamingResponse(lines, media_type="application/x-ndjson")


@app.exception_handler(CallError)
async def unavailable(request: Request, error: CallError) -> JSONResponse:
    return JSONResponse({"error": type(error).__name__}, status_code=503)


async def main() -> None:
    query = "a hot drink"
    texts = ["a red bicycle", "green tea", "the tax return"]
    async with lifespan(app), httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app") as client:
        responses = await asyncio.gather(*(client.get("/embed", params={"text": text}) for text in [query, *texts]))
    vectors = np.array([response.raise_for_status().json() for response in responses])
    similarities = vectors[1:] @ vectors[0]
    print(f"Closest to {query!r}: {texts[int(similarities.argmax())]}")


if __name__ == "__main__":
    run(main())
