"""One `Chat` for each conversation. Each answer is a run, which keeps its tokens for the page."""

from datetime import timedelta

from pydantic_ai import (
    Agent,
    ModelMessage,
    ModelMessagesTypeAdapter,
    ModelRequest,
    ModelResponse,
    ToolReturnPart,
    capture_run_messages,
)

from ringcast import DurableActor, RunCancelled, handler, provided, start, stored_list, using

from .accounts import Account

STOPPED = "The user has stopped this call."
FAILED = "The answer has failed during this call, which may have taken effect."


def with_all_results(messages: list[ModelMessage], text: str) -> list[ModelMessage]:
    """Return the messages of an unfinished answer, with `text` for each missing result. Providers insist on one."""
    calls = [call for message in messages if isinstance(message, ModelResponse) for call in message.tool_calls]
    requests = [message for message in messages if isinstance(message, ModelRequest)]
    answered = {getattr(part, "tool_call_id", None) for request in requests for part in request.parts}
    stopped = [
        ToolReturnPart(call.tool_name, text, call.tool_call_id) for call in calls if call.tool_call_id not in answered
    ]
    return [*messages, ModelRequest(stopped)] if stopped else messages


class Chat(DurableActor[None], name="assistant.Conversation"):
    agent = provided(Agent)
    questions = stored_list(tuple[str, str])  # the id of the answer's run, and the text
    exchanges = stored_list(bytes)  # the messages of each answer, for the model

    @handler(resumable=True, overlap="queue")
    async def ask(self, text: str) -> str:
        """Start an answer and list its question. As a run, this does both despite a crash."""
        me = using(self.context.ref(Chat, self.context.key), idempotency_key=self.context.message_id)
        run = await self.context.step("start", lambda: start(me.answer, text))
        await self.context.step("list", self._list, run.id, text)
        return run.id

    async def _list(self, id: str, text: str) -> None:
        await self.questions.append((id, text))

    @handler(resumable=True, overlap="queue", keep=timedelta(days=30), timeout=300)
    async def answer(self, text: str) -> str:
        exchanges = await self.context.step("recall", self.exchanges.last, 20)
        history = [message for one in exchanges for message in ModelMessagesTypeAdapter.validate_json(one)]
        with capture_run_messages() as messages:
            try:
                result = await self.agent.run(text, message_history=history)  # each model call and tool call is a step
            except Exception as error:
                # Its tools may have acted, which the user must see, and the model must know for the next question.
                earlier = {None, *(message.run_id for message in history)}
                new = [message for message in messages if message.run_id not in earlier]
                parts = [part for message in new for part in message.parts if isinstance(part, ToolReturnPart)]
                await self.context.step("report", self._report, [part.model_response_str() for part in parts])
                is_stopped = isinstance(error, RunCancelled)
                has_calls = any(isinstance(message, ModelResponse) and message.tool_calls for message in new)
                if is_stopped or has_calls:  # A question that the provider has refused would fail the next ones too.
                    whole = with_all_results(new, STOPPED if is_stopped else FAILED)
                    await self.context.step("remember", self._remember, ModelMessagesTypeAdapter.dump_json(whole), 0)
                raise
        await self.context.step("remember", self._remember, result.new_messages_json(), result.usage.total_tokens)
        return result.output

    async def _report(self, results: list[str]) -> None:
        self.context.emit({"type": "CUSTOM", "name": "results", "value": results})

    async def _remember(self, exchange: bytes, tokens: int) -> None:
        await self.exchanges.append(exchange)
        await self.context.send(self.context.ref(Account, "guest").charge, tokens)

    async def interrupt(self) -> int:
        return self.context.cancel(self.answer, children=True)

    @handler(read_only=True)
    async def recent(self) -> list[tuple[str, str]]:
        return await self.questions.last(50)
