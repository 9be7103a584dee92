"""A first value that would destroy the stored state, or be ignored, is reported at the first activation, once."""

from __future__ import annotations

from types import SimpleNamespace

from ringcast import DurableActor, handler
from ringcast.testing import cluster, simulated


class Plain(DurableActor[int]):
    async def add(self) -> int:
        self.state += 1
        return self.state


class AssignsTheDefault(Plain):
    def __init__(self) -> None:
        self.state = 0


class Inherits(AssignsTheDefault):
    def __init__(self) -> None:
        super().__init__()
        self.first = self.state


class AssignsInAMethod(Plain):
    def __init__(self) -> None:
        self._reset()

    def _reset(self) -> None:
        self.state = 5


class AssignsWithWorkflow(AssignsTheDefault):
    @handler(resumable=True)
    async def work(self) -> None: ...


class HasAttribute(Plain):
    state: int = 100


class DerivesFromTheStored(Plain):
    def __init__(self) -> None:
        self.state = max(self.state, 10)


class DerivesInAMethod(Plain):
    def __init__(self) -> None:
        self._upgrade()

    def _upgrade(self) -> None:
        self.state = self._upgraded()

    def _upgraded(self) -> int:
        return max(self.state, 10)


class AssignsWhatAMethodDerives(DerivesInAMethod):
    def __init__(self) -> None:
        self.state = self._upgraded()


class HasTheWordAsAKey(Plain):
    def __init__(self) -> None:
        self.state = len({"state": "new"})


class AssignsElsewhere(Plain):
    def __init__(self) -> None:
        self.lamp = SimpleNamespace()
        self.lamp.state = "off"


class UsesItsAttribute(HasAttribute):
    def initial_state(self) -> int:
        return type(self).state


class HasWorkflow(Plain):
    state: int

    @handler(resumable=True)
    async def work(self) -> None: ...


@simulated
async def test_only_the_mistakes_get_a_warning_and_all_classes_still_run() -> None:
    mistaken: dict[type[Plain], int] = {
        AssignsTheDefault: 1,
        Inherits: 1,
        AssignsInAMethod: 6,
        AssignsWithWorkflow: 1,
        HasAttribute: 1,
        HasTheWordAsAKey: 2,
    }
    correct = {Plain: 1, DerivesFromTheStored: 11, AssignsElsewhere: 1, UsesItsAttribute: 101, HasWorkflow: 1}
    correct |= {DerivesInAMethod: 11, AssignsWhatAMethodDerives: 11}
    async with cluster(1) as c:
        for cls, result in (mistaken | correct).items():
            assert [await c.ref(cls, key).add() for key in (1, 2)] == [result, result]
        warned = [entry.values["actor"] for entry in c.sim.log if "initial_state" in entry.event]
        assert warned == [f"{__name__}:{cls.__name__}[1]" for cls in mistaken]
