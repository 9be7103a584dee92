"""PyTorch's tensors, for the codec and for pickles.

A dense tensor of exactly `torch.Tensor` travels as its dtype, its shape, ``requires_grad`` and its own flat bytes.
PyTorch's pickle would have the whole storage of a view, and would rebuild the tensor on the GPU of the same number.
The bytes are read and written without NumPy, which lacks bfloat16 and other dtypes.

Everything else keeps PyTorch's pickle: subclasses, sparse and quantized tensors, and all tensors inside a module or an
optimizer, which must stay on the device of their parameters.

torch is imported only to rebuild a tensor. Where it is not installed, a `TensorData` takes the tensor's place.
"""

import importlib
import math
import operator
import pickle
import sys
import weakref
from dataclasses import dataclass, field
from typing import Any, NamedTuple, NoReturn

from ringcast.errors import CodecError

from ...actors.pickled_call import PickledCall
from .buffers import OUT_OF_BAND, BlockEncoder, writable_copy
from .deferred_imports import before_import, is_installed
from .extensions import Code, NeedsPickle, TakeApart

TORCH = "torch"

RECIPE_NAME = "torch.Tensor"
"""The name under which the manual once had applications register the class. Stored values may have it."""

_nodes_beside_release_before = weakref.WeakSet[object]()


class TensorParts(NamedTuple):
    """What is sent of a tensor. `dtype` is a name such as ``torch.float32``."""

    dtype: str
    shape: list[int]
    requires_grad: bool
    data: Any


@dataclass(frozen=True, slots=True)
class TensorData:
    """A tensor in a process that lacks PyTorch. It can only be passed on, and then arrives as the tensor."""

    parts: TensorParts = field(repr=False)

    def __getattr__(self, name: str) -> NoReturn:
        """Say why the methods of a tensor are missing."""
        raise AttributeError(
            f"this tensor has no {name!r}, because PyTorch is not installed in the process that has received it: "
            "install torch there, or send `tensor.numpy()`"
        )


def note_release_before(node: object, is_in_cluster: bool) -> None:
    """Record whether a node's cluster has a member of 0.12, which reads a tensor only as a pickle. Until 0.14."""
    if is_in_cluster:
        _nodes_beside_release_before.add(node)
    else:
        _nodes_beside_release_before.discard(node)


def is_tensor_class(cls: type) -> bool:
    """Return whether a class is exactly `torch.Tensor`, or stands in for it. This imports nothing."""
    return cls is TensorData or (cls.__name__ == "Tensor" and cls.__module__ == TORCH)


def take_apart_tensor(cls: type, bulk: BlockEncoder, *, has_pickle: bool) -> TakeApart | None:
    """Return the encoder for values of exactly `cls`, or None if they are not tensors."""
    if not is_tensor_class(cls):
        return None

    def encode(tensor: object) -> list[object]:
        if has_pickle and _nodes_beside_release_before:  # Until 0.14.
            raise NeedsPickle("a member of the release before reads only pickled tensors")
        if not _is_dense(tensor):
            raise NeedsPickle(
                "only a dense tensor that has data and no attributes of its own can travel without pickle: "
                "send `tensor.to_dense()`, `tensor.dequantize()` or `tensor.detach()`"
            )
        dtype, shape, requires_grad, data = _parts_of(tensor)
        return [dtype, shape, requires_grad, bulk(data)]

    return Code.TENSOR, encode


def _is_dense(tensor: Any) -> bool:
    if tensor.__class__ is TensorData:
        return True
    is_special = any((tensor.is_quantized, tensor.is_nested, tensor.is_meta, tensor.__dict__))
    return tensor.layout is sys.modules[TORCH].strided and not is_special


def _parts_of(tensor: Any) -> TensorParts:
    """Return the parts of a dense tensor. Their data is its own memory, if that is contiguous and on the CPU."""
    if tensor.__class__ is TensorData:
        return tensor.parts
    requires_grad = tensor.requires_grad and tensor.is_leaf
    flat = tensor.detach().resolve_conj().resolve_neg().contiguous().cpu()
    return TensorParts(str(tensor.dtype), list(tensor.shape), requires_grad, _memory_of(flat))


def _memory_of(flat: Any) -> memoryview:
    """Return a view of a tensor's memory. `Tensor.numpy` would forbid resizing the tensor from then on."""
    import ctypes  # late: most processes never need it

    if not flat.nbytes:
        return memoryview(b"")
    if not flat.data_ptr():  # autograd's zeros have no memory
        flat = flat.clone()
    storage = flat.untyped_storage()
    if flat.data_ptr() - storage.data_ptr() + flat.nbytes > storage.nbytes():
        raise CodecError("a tensor's storage has been freed or resized, so it has no data to send")
    memory: Any = (ctypes.c_ubyte * flat.nbytes).from_address(flat.data_ptr())
    memory.owner = flat
    return memoryview(memory).cast("B")


def load_tensor(dtype: str, shape: list[int], requires_grad: bool, data: Any) -> object:
    """Rebuild a tensor from parts that may be hostile. It shares large `data` that is writable. Pickles name this."""
    memory = memoryview(data)
    if type(dtype) is not str or type(requires_grad) is not bool or not _is_shape(shape):
        raise CodecError("a received or stored tensor is malformed: its dtype or its shape is invalid")
    before_import(TORCH)
    if not is_installed(TORCH):
        return TensorData(TensorParts(dtype, shape, requires_grad, memory))
    torch = importlib.import_module(TORCH)
    kind: Any = vars(torch).get(dtype.removeprefix("torch."))
    if not isinstance(kind, torch.dtype) or dtype.startswith(("torch.qint", "torch.quint")):
        raise CodecError(f"a tensor of {dtype!r:.40} was received, which PyTorch {torch.__version__} here cannot make")
    if math.prod(shape) * kind.itemsize != memory.nbytes:
        raise CodecError("a received or stored tensor is malformed: its data does not fit its shape")

    with torch.inference_mode(False):  # or the tensor could never be changed outside the receiver's present block
        if memory.nbytes < OUT_OF_BAND:
            tensor = torch.empty(shape, dtype=kind, device="cpu")
            if memory.nbytes:
                _memory_of(tensor)[:] = memory
        else:
            memory = writable_copy(memory) if memory.readonly else memory
            tensor = torch.frombuffer(memory, dtype=kind).view(shape).detach()
        return tensor.requires_grad_(requires_grad)


def _is_shape(shape: Any) -> bool:
    return shape.__class__ is list and len(shape) <= 64 and all(type(size) is int and size >= 0 for size in shape)


def load_recipe_tensor(parts: list[Any]) -> object:
    """Rebuild a tensor that was registered as `RECIPE_NAME`: a dtype, a shape, and an array of bytes."""
    dtype, shape, data = parts
    return load_tensor(f"torch.{dtype}", shape, False, data)


# ---- in pickles ----------------------------------------------------------------------------------


class TensorReducer:
    """Reduces the tensors of one pickle.

    Attributes:
        is_in_model: Whether the pickler is inside a value whose tensors PyTorch pickles.
    """

    def __init__(self) -> None:
        self.is_in_model = False

    def reduce(self, value: object) -> tuple[Any, ...] | None:
        """Return the reduction of a tensor, or of a value that has a model's tensors. Otherwise return None."""
        if value is self:
            self.is_in_model = False
            return tuple, ()
        if self.is_in_model:
            return None
        cls = type(value)
        if is_tensor_class(cls) and _is_dense(value):
            dtype, shape, requires_grad, data = _parts_of(value)
            return _LOADER, (dtype, shape, requires_grad, pickle.PickleBuffer(data))
        if TORCH in sys.modules and _has_model_tensors(cls):
            # A pickler does not say when it has finished a value. So it is given the value again, followed by `self`.
            self.is_in_model = True
            return operator.getitem, ((value, self), 0)
        return None


def _has_model_tensors(cls: type) -> bool:
    return any((base.__module__, base.__name__) in _MODEL_CLASSES for base in cls.__mro__)


_MODEL_CLASSES = frozenset(
    {(TORCH, "Tensor"), ("torch.nn.modules.module", "Module"), ("torch.optim.optimizer", "Optimizer")}
)

_LOADER_SOURCE = (
    "lambda dtype, shape, requires_grad, data: (lambda torch, kind: ("
    "torch.frombuffer(bytearray(data), dtype=kind).view(shape).detach() if len(data) else "
    "torch.empty(shape, dtype=kind)).requires_grad_(requires_grad))"
    "(__import__('torch'), getattr(__import__('torch'), dtype[6:]))"
)
"""`load_tensor` for nodes of 0.12. It is text, because they may have another version of Python. Until 0.14."""


# A worker cannot know which release will load its result. So the pickle looks `load_tensor` up in a module that both
# have, with a default. Until 0.14, when it can name the function.
_LOADER = PickledCall(
    getattr,
    PickledCall(importlib.import_module, "ringcast.runtime.codec.pickles"),
    "load_tensor",
    PickledCall(eval, _LOADER_SOURCE, {}),
)
