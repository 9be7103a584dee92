"""The rule that decides whether a handler's exception goes to the caller, the supervisor, or both.

* In an ask, the exception is raised at the caller and the actor keeps running.
* A tell, a hook or a timer has no waiting caller, so the actor fails and its supervisor decides.
* Subclasses of `Fatal` and the classes in ``restart_on`` fail the actor in an ask too.
* So does `SystemExit`, alone or in a group, which asks to end the program: only the actor ends.
* Wrong arguments never fail the actor: the handler has not run, so the state is intact.

References:
    Armstrong. "Making reliable distributed systems in the presence of software errors". 2003,
    section 4.3: let some other process do the error recovery.
"""

import enum


class Blame(enum.Flag):
    """The recipients of an exception."""

    NOBODY = 0
    """No caller waits and the handler has not run: the message becomes a dead letter."""
    CALLER = 1
    """The exception is raised at the waiting caller."""
    SUPERVISOR = 2
    """The actor fails, and its supervisor is notified."""


def blame(error: BaseException, *, is_asked: bool, has_run: bool, failures: tuple[type[BaseException], ...]) -> Blame:
    """Return the recipients of an exception raised while handling a message.

    Args:
        error: The exception.
        is_asked: Whether a caller waits for the reply.
        has_run: Whether the handler was entered; False if the arguments did not match its signature.
        failures: Exceptions that always fail the actor: `Fatal` and the class's ``restart_on``.
    """
    caller = Blame.CALLER if is_asked else Blame.NOBODY
    is_exit = isinstance(error, (SystemExit, BaseExceptionGroup)) and not isinstance(error, Exception)
    if has_run and (not is_asked or is_exit or isinstance(error, failures)):
        return caller | Blame.SUPERVISOR
    return caller
