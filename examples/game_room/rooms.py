"""The room. It saves what players do at once, and what its ticks compute only when it stops or once in five seconds."""

from dataclasses import dataclass, field, replace
from datetime import timedelta

from ringcast import After, DurableActor, Timer

TICK = 0.05
SPEED = 0.02
PLAYERS_MAX = 50


@dataclass(frozen=True)
class Player:
    text: str = ""
    x: float = 0.5
    y: float = 0.5


@dataclass(frozen=True)
class Frame:
    tick: int = 0
    players: dict[str, Player] = field(default_factory=dict[str, Player])


@dataclass
class Game:
    goals: dict[str, Player] = field(default_factory=dict[str, Player])
    frame: Frame = field(default_factory=Frame)


class RoomFull(Exception):
    pass


class Room(DurableActor[Game], name="game_room.Room"):
    async def on_start(self) -> None:
        self._frame = self.state.frame
        self._timer: Timer | None = self.context.every(TICK, self.step) if self.state.goals else None

    async def on_stop(self, reason: str) -> None:
        self.state.frame = self._frame

    async def play(self, name: str, goal: Player) -> None:
        if name not in self.state.goals and len(self.state.goals) >= PLAYERS_MAX:
            raise RoomFull(f"a room has at most {PLAYERS_MAX} players")
        if not self.state.goals:
            self._timer = self.context.every(TICK, self.step)
            await self.context.keep_running()
        self.state.goals[name] = goal
        await self.context.remind(name, After(timedelta(minutes=5)), self.drop, name)

    async def drop(self, name: str) -> None:
        del self.state.goals[name]
        if not self.state.goals and self._timer is not None:
            self._timer.cancel()
            await self.context.keep_running(False)

    async def step(self) -> None:
        now = self._frame.players
        players = {name: _towards(now.get(name, Player()), goal) for name, goal in self.state.goals.items()}
        self._frame = Frame(self._frame.tick + 1, players)
        if self._frame.tick % 100 == 0:
            self.state.frame = self._frame
        await self.context.topic(f"frames/{self.context.key}", Frame).publish(self._frame)


def _towards(player: Player, goal: Player) -> Player:
    x, y = (at + max(-SPEED, min(SPEED, to - at)) for at, to in ((player.x, goal.x), (player.y, goal.y)))
    return replace(goal, x=x, y=y)
