"""The service of examples/embeddings.py, with a model that loads slowly, and that one text crashes."""

import ctypes
import os
import time
from pathlib import Path

from examples import embeddings

LOAD_SECONDS = 20
POISON = "segmentation fault"


class SlowModel(embeddings.Model):
    def __init__(self) -> None:
        ready_at = time.monotonic() + LOAD_SECONDS
        super().__init__()
        time.sleep(max(ready_at - time.monotonic(), 0))

    def encode(self, texts: list[str]) -> embeddings.Vectors:
        folder = Path(os.environ["MODEL_NOTES"])
        (folder / f"answering-{os.getpid()}").touch()
        if POISON in texts:
            (folder / "poisoned").write_text("\n".join(texts))
            ctypes.string_at(0)
        time.sleep(0.3)  # so that batches form, and streams last for seconds
        return super().encode(texts)


embeddings.Model = SlowModel  # type: ignore[misc]
app = embeddings.app


@app.get("/members")
async def members() -> list[str]:
    return sorted(repr(member.identity) for member in embeddings.node.members)
