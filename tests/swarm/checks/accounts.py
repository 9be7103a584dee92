"""Checks of sent messages and stored collections."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from ..record import record
from .promises import Violation


def transfers() -> Iterator[Violation]:
    statements = record.survey.statements
    if not statements:
        return
    if total := sum(statement.cents for statement in statements.values()):
        yield Violation("money", f"the accounts add up to {total}")
    for transfer in record.transfers.values():
        sent = statements[transfer.source].sent.count(transfer.id)
        if transfer.is_ok and not sent:
            yield Violation("save-lost:transfer", transfer)
        effects = {"account": statements[transfer.target].received.count(transfer.id)}
        if transfer.copy_to == "actor":  # at least once
            effects["actor"] = min(len(transfer.message_ids), 1)
        elif transfer.copy_to:
            effects[transfer.copy_to] = record.survey.copies[transfer.copy_to].count(transfer.id)
        for where, count in effects.items():
            if count != sent:
                yield Violation(f"{'sent-lost' if count < sent else 'sent-too-often'}:{where}", transfer)
        # The survey activates the sender, so what arrives only then would have waited for a call.
        if sent and transfer.deposited is not None and transfer.deposited > record.survey.at:
            yield Violation("sent-lost:until-called", transfer)


def order() -> Iterator[Violation]:
    made, statements = record.transfers, record.survey.statements
    for source, statement in statements.items():
        lines = {f"account {key}": other.received for key, other in statements.items()}
        for target, arrived in (lines | {"queue": record.survey.copies["queue"]}).items():
            ids = [id for id in dict.fromkeys(arrived) if made[id].source == source and id in statement.sent]
            if ids != sorted(ids, key=statement.sent.index):
                yield Violation(f"sent-order:{target.partition(' ')[0]}", f"{statement.sent} reach {target} as {ids}")


def message_ids() -> Iterator[Violation]:
    uses = Counter(id for transfer in record.transfers.values() for id in set(transfer.message_ids))
    for transfer in record.transfers.values():
        ids = set(transfer.message_ids)
        if len(ids) > 1 or any(id is None or uses[id] > 1 for id in ids):
            yield Violation("message-id", transfer)


def collections() -> Iterator[Violation]:
    for edit in record.edits:
        if edit.is_ok and edit.found != edit.expected:
            yield Violation("collection", edit)


CHECKS = (transfers, order, message_ids, collections)
