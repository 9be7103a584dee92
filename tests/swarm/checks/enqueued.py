"""Checks of the messages that the application sends in its own transactions."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations

from ..record import record
from .promises import Violation


def once_for_each_row() -> Iterator[Violation]:
    committed = set(record.orders.rows)
    for message in record.enqueued.values():
        if (entered := record.survey.registers.get(message.key)) is None:
            continue
        if entered.count(message.id) != (message.id in committed):
            yield Violation("enqueued-count", f"{message}, entered {entered.count(message.id)} times")
        if set(message.seen_ids) - {message.message_id}:
            yield Violation("message-id:enqueued", message)


def in_order() -> Iterator[Violation]:
    for entered in record.survey.registers.values():
        messages = [record.enqueued[id] for id in entered if not record.enqueued[id].begins_run]
        for first, second in combinations(messages, 2):
            if first.transaction is None or second.transaction is None:
                continue
            is_same_transaction = first.transaction[0] == second.transaction[0]
            if second.id < first.id if is_same_transaction else second.transaction[1] < first.transaction[0]:
                yield Violation("enqueued-order", f"{first}, and then {second}")


CHECKS = (once_for_each_row, in_order)
