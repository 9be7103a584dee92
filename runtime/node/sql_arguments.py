"""Validates the JSON of ``ringcast_send`` as the HTTP gateway validates a body. That code is imported on first use."""

from typing import TYPE_CHECKING

from ringcast.errors import ConfigError

if TYPE_CHECKING:
    from ...actors.messages import Message
    from ..durable.outbox.from_sql import Arguments
    from ..http.gateway.endpoints import Parameters


class SQLArguments:
    """The `JsonReader` of one node."""

    def __init__(self, max_values: int) -> None:
        self._max_values = max_values
        self._parameters: dict[Message, Parameters] = {}

    def __call__(self, message: Message, body: bytes) -> Arguments:
        """Return the arguments in a JSON object. Raise `ValueError` if they do not fit the handler."""
        try:
            from ..http.gateway.endpoints import Parameters
            from ..http.gateway.problems import Problem
        except ModuleNotFoundError as error:
            raise ConfigError(f"checking them needs {error.name}: pip install 'ringcast[gateway]'") from None

        if message not in self._parameters:
            self._parameters[message] = Parameters(message, message.name)
        try:
            return self._parameters[message].arguments_from(body, self._max_values)
        except Problem as problem:
            raise ValueError(problem.detail) from None
