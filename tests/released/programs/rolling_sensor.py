"""The only class that the limited node of rolling_limited.py hosts."""

import sys

from ringcast import Actor


class Sensor(Actor, name="limited.Sensor"):
    async def measure(self) -> str:
        return sys.argv[1]
