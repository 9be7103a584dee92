"""A class that has got ``isolated=True`` with an upgrade. Its processes import this module, and no tests."""

from ringcast import Actor


class Upgraded(Actor, name="test.Upgraded", isolated=True):
    async def where(self) -> str:
        return self.context.node_id
