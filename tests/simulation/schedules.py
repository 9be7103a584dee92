"""Scripted scenarios, each for a bug that only one in thousands of random scenarios finds.

Each passes normally, and fails if its bug is planted.
"""

from __future__ import annotations

from collections.abc import Callable

from ringcast.discovery.messages.agreement import Accept, Accepted, Amended, Apply, Decided, Prepare, Renew
from ringcast.discovery.messages.claims import MemberClaim
from tests.simulation.core_stories import RECOVERY_SECONDS, Stuck
from tests.simulation.world import World


def settled(size: int, seed: int, *, has_disk: bool = False) -> World:
    """Return a world with one generation of machines 0, 1, …, by seniority."""
    world = World(seed)
    for i in range(size):
        world.add(str(i), has_disk=has_disk)
    for name in list(world.machines):
        world.start(name)
        world.run(10.0, lambda: not world.trouble())
    world.run(1.0)
    assert world.trouble() == []
    return world


def block(world: World, *pairs: tuple[str, str]) -> None:
    for one, other in pairs:
        world.blocked |= {(one, other), (other, one)}


def unblock(world: World, *pairs: tuple[str, str]) -> None:
    for one, other in pairs:
        world.blocked -= {(one, other), (other, one)}


def recover(world: World) -> None:
    world.drop = lambda source, target, message: False
    world.heal()
    if world.run(RECOVERY_SECONDS, lambda: not world.trouble()) >= RECOVERY_SECONDS:
        raise Stuck("; ".join(world.trouble()))


def until(world: World, condition: Callable[[], bool], seconds: float = 10.0) -> None:
    assert world.run(seconds, condition) < seconds, "the scheduled condition was not reached"


def numbers(world: World, *names: str) -> list[int]:
    """Return the numbers of the views that these machines have installed."""
    processes = [world.machines[name].process for name in names]
    return [process.view.number if process is not None and process.view is not None else 0 for process in processes]


def sealed(world: World, name: str) -> bool:
    process = world.machines[name].process
    return (
        process is not None
        and process.core.generation_state is not None
        and process.core.generation_state.voting.voter.is_sealed
    )


def excluded_while_leased() -> None:
    """One voter cannot reach a member whose lease another voter renews. The member receives no new view."""
    world = settled(3, 1)
    block(world, ("0", "2"))
    world.drop = lambda source, target, message: target == "2" and isinstance(message, Amended | Decided)
    until(world, lambda: min(numbers(world, "0", "1")) >= 4)
    world.run(0.5)
    recover(world)


def leased_under_the_view_before() -> None:
    """A view is decided without the member that was renewed under the one before the last."""
    world = settled(3, 1)
    block(world, ("0", "2"))
    world.drop = lambda source, target, message: target == "2" and isinstance(message, Amended | Decided | Renew)
    world.run(0.5)
    world.add("3")
    world.start("3")
    until(world, lambda: numbers(world, "0", "1", "3") == [5, 5, 5])
    world.run(0.5)
    recover(world)


def application_of_an_older_incarnation() -> None:
    """A delayed join request arrives after a newer incarnation of the node has joined."""
    world = settled(2, 1, has_disk=True)
    late: list[tuple[Apply, MemberClaim]] = []

    def keep(source: str, target: str, message: object) -> bool:
        if source == "2" and isinstance(message, Apply) and not late:
            late.append((message, MemberClaim(message.member.id, message.member.address, message.member.incarnation)))
        return False

    world.drop = keep
    world.add("2", has_disk=True)
    world.start("2")
    until(world, lambda: not world.trouble())
    world.kill("2")
    world.start("2")
    until(world, lambda: not world.trouble())
    # A voter that has not heard of the newer incarnation yet, and then one whose ballots nobody disturbs.
    world.drop = lambda source, target, message: (source, target) == ("2", "3")
    world.add("3", has_disk=True)
    world.start("3")
    until(world, lambda: numbers(world, "0", "1", "3")[-1] > 0)
    world.drop = lambda source, target, message: (
        (source, target) == ("2", "3") or (source != "3" and isinstance(message, Prepare))
    )
    [(message, sender)] = late
    for _ in range(15):
        world._arrive("2", "3", message, sender)
        world.run(0.2)
    recover(world)


def a_voter_that_came_back() -> None:
    """Two halves of four voters each prove a death in the other; one was restarted in between."""
    world = settled(4, 1, has_disk=True)
    world.kill("3")
    world.run(0.04)
    block(world, ("0", "2"), ("1", "2"), ("0", "3"), ("1", "3"))
    until(world, lambda: numbers(world, "0", "1") == [5, 5])
    world.start("3")
    world.kill("0")
    # Machine 2 sees that the process of machine 0 is gone, and nothing else of that side.
    unblock(world, ("0", "2"))
    world.run(4.0)
    recover_all(world, "0")


def proof_that_came_late() -> None:
    """Half of four voters have accepted; the other half prove a death and decide; then one of them dies."""
    world = settled(4, 1)
    world.drop = lambda source, target, message: source == "0" and target in ("2", "3") and isinstance(message, Accept)
    world.add("j")
    world.start("j")
    until(world, lambda: sealed(world, "0") and sealed(world, "1"))
    block(world, ("0", "1"), ("0", "2"), ("0", "3"), ("0", "j"))
    world.kill("1")
    until(world, lambda: numbers(world, "2", "3") == [5, 5], 2.0)
    world.kill("3")
    unblock(world, ("0", "3"))
    world.run(2.0)
    recover(world)


def accepted_and_forgotten() -> None:
    """All voters have accepted a view that is no longer wanted, and their replies to the proposer are lost."""
    world = settled(2, 1)
    world.drop = lambda source, target, message: (source, target) == ("1", "0") and isinstance(message, Accepted)
    world.add("j")
    world.start("j")
    until(world, lambda: sealed(world, "1"))
    world.kill("j")
    world.run(1.0)
    recover(world)


def recover_all(world: World, *names: str) -> None:
    """Restart these machines, and wait for recovery."""
    for name in names:
        world.start(name)
    recover(world)


SCHEDULES: dict[str, Callable[[], None]] = {
    "3 no promise": excluded_while_leased,
    "4 no seal and no carry-over": leased_under_the_view_before,
    "12 double join": application_of_an_older_incarnation,
    "restarted incarnation counted": a_voter_that_came_back,
    "proof after the votes": proof_that_came_late,
    "orphan not finished": accepted_and_forgotten,
}
"""The schedules, by the name of the bug that each finds."""
