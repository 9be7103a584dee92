"""Large states are checked for changes over several loop iterations."""

from __future__ import annotations

from typing import Any

from ringcast import DurableActor, Node
from ringcast.runtime.durable.rows.comparison import SLICE_BYTES, encodes_to


class Archive(DurableActor[dict[str, Any]], name="test.LargeArchive"):
    async def put(self, key: str, value: Any) -> None:
        self.state[key] = value


async def test_a_value_is_compared_in_small_pieces(ringcast_node: Node) -> None:
    codec, sizes = ringcast_node._parts.store.codec, list[int]()

    def pack(value: object) -> bytes:
        sizes.append(len(packed := codec.pack(value)))
        return packed

    rows: list[Any] = [{"n": number, "tags": ("a", b"b")} for number in range(2000)]
    value = {"few": [], "rows": rows, "map": dict.fromkeys(range(1 << 16)), "zeros": [0] * (1 << 16)}
    encoded = codec.pack(value)
    assert await encodes_to(value, encoded, pack)
    assert max(sizes) < 3 * SLICE_BYTES
    assert not await encodes_to(value, encoded + b"\0", pack)
    for other in (True, 1.0, object()):
        rows[1]["n"] = other
        assert not await encodes_to(value, encoded, pack)


async def test_a_large_state_is_saved_only_if_it_changed(ringcast_node: Node) -> None:
    archive, saves = ringcast_node.ref(Archive, 0), list[float]()
    await archive.put("large", ["x" * 100] * 2000)
    for value in (1, 1, 1, True, True, True, 2):
        await archive.put("last", value)
        saves.append(ringcast_node.stats()["state_saves"])
    assert saves == [2, 2, 2, 3, 3, 3, 4]
