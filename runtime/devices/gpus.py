"""The environment variables that select GPUs. No I/O.

A GPU's id is its number on the machine, as ``nvidia-smi`` lists it, or its UUID. The node's own variables say which of
them it may use. They never renumber them, because all nodes of a machine count their claims by id.
"""

from collections.abc import Collection, Iterable, Mapping

from ringcast._device_needs import GPU, id_of, kind_of
from ringcast.errors import ConfigError

_SELECTORS = ("CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES", "GPU_DEVICE_ORDINAL", "ZE_AFFINITY_MASK")

_RENUMBERING_SELECTOR = "ROCR_VISIBLE_DEVICES"
"""AMD's driver applies it first, and the other selectors then count the cards that are left from 0."""

_NONE = ("", "-1")
"""These values only keep the node's own process off the GPUs."""


def require_visible(devices: Iterable[str], environment: Mapping[str, str]) -> None:
    """Raise `ConfigError` if a declared GPU is one that the node's environment leaves to somebody else."""
    ids = [id_of(device) for device in devices if kind_of(device) == GPU]
    for name in (*_SELECTORS, _RENUMBERING_SELECTOR):
        value = environment.get(name, "").strip()
        visible = [id.strip() for id in value.split(",")]
        hidden = [id for id in ids if not any(_is_same_gpu(id, other) for other in visible)]
        if hidden and value not in _NONE:
            raise ConfigError(
                f"gpu:{hidden[0]} is declared, but is not in {name}={value}, so work would get a card that this node "
                f"was not given. Declare the ids of that variable, as in RINGCAST_DEVICES="
                f"{','.join(f'gpu:{id}' for id in visible)}, or unset it"
            )


def absent_gpus(devices: Iterable[str], installed: Collection[str]) -> list[str]:
    """Return the declared GPUs whose ids are not among the machine's numbers and UUIDs."""
    gpus = (device for device in devices if kind_of(device) == GPU)
    return [gpu for gpu in gpus if not any(_is_same_gpu(id_of(gpu), other) for other in installed)]


def _is_same_gpu(one: str, other: str) -> bool:
    short, long = sorted((one, other), key=len)
    return short == long or (short.startswith(("GPU-", "MIG-")) and long.startswith(short))  # A UUID may be cut short.


def selecting(ids: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Return a copy of the node's environment in which no variable contradicts ``CUDA_VISIBLE_DEVICES=ids``."""
    selected = {name: ids if name in _SELECTORS else value for name, value in environment.items()}
    selected.pop(_RENUMBERING_SELECTOR, None)
    # By default CUDA counts the fastest card first, whereas nvidia-smi counts by bus.
    selected["CUDA_DEVICE_ORDER"] = environment.get("CUDA_DEVICE_ORDER") or "PCI_BUS_ID"
    return selected
