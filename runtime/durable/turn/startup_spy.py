"""`StartupSpy`: observes whether an actor's ``__init__`` or `on_start` uses its state, by any function or decorator.

If it does, the actor's attributes may be derived from the state, and must be watched when a save fails.

While the actor starts, the key ``state`` of its ``__dict__`` is replaced by an equal instance of a subclass of `str`.
Every lookup of ``self.state`` then has to call that key's ``__eq__``. A descriptor could tell the same, but it would
stay in the class and slow down every later turn.
"""

from ringcast.interpreter.frames import module_of_caller

from ....actors.actor import Actor


class StartupSpy(str):
    """The key under which one starting actor has its state.

    Attributes:
        has_seen_use: Whether the application has used the state or a stored collection.
    """

    has_seen_use = False

    @classmethod
    def install(cls, actor: Actor) -> StartupSpy | None:
        """Begin to watch an actor that has just been given its state. Return None if there is nothing to watch."""
        actor_class = type(actor)
        has_startup_code = actor_class.__init__ is not Actor.__init__ or actor_class.on_start is not Actor.on_start
        if not has_startup_code or "state" not in vars(actor):
            return None
        spy = cls("state")
        # Assigning to an equal key would leave the old key in place, so that is removed first.
        vars(actor)[spy] = vars(actor).pop("state")
        return spy

    def uninstall(self, actor: Actor) -> bool:
        """Put the plain key back, and return whether the state was used."""
        if self in vars(actor):
            vars(actor)["state"] = vars(actor).pop(self)
        return self.has_seen_use

    def __eq__(self, other: object) -> bool:
        """Compare like a `str`, and record a lookup of the state unless ringcast's runtime makes it."""
        is_equal = str.__eq__(self, other)
        # The public classes look the state up on behalf of their caller, for example in a descriptor.
        if is_equal is True and not module_of_caller(skip="ringcast.actors.").startswith("ringcast.runtime."):
            self.has_seen_use = True
        return is_equal

    __hash__ = str.__hash__
