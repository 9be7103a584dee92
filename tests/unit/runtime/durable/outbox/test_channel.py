"""The rules by which a channel batches its messages, and decides how to try the oldest."""

from __future__ import annotations

from ringcast.runtime.durable.outbox.batches import Attempt
from ringcast.runtime.durable.outbox.channel import (
    BATCH_BYTES,
    BATCH_MAX,
    CRASHES_MAX,
    TRIES,
    UNAVAILABLE_CALLS_MAX,
    OutboxChannel,
)
from ringcast.runtime.durable.outbox.message import OutboxMessage


def channel_of(*sizes: int) -> OutboxChannel:
    """Return a channel with one message for each size of arguments, numbered from 1."""
    channel = OutboxChannel()
    for number, size in enumerate(sizes, 1):
        channel[number] = OutboxMessage(number, f"id {number}", ("Desk", 0, None), "take", bytes(size))
    channel.set_head(1, crashes=0)
    return channel


def test_a_batch_is_bounded_by_messages_and_by_bytes_but_never_empty() -> None:
    assert len(channel_of(*[1] * (BATCH_MAX + 1)).next_batch()) == BATCH_MAX
    assert len(channel_of(BATCH_BYTES - 1, 1, 1).next_batch()) == 2
    assert len(channel_of(BATCH_BYTES + 1, 1).next_batch()) == 1


def test_after_a_crash_messages_go_one_at_a_time() -> None:
    crashed_now = channel_of(1, 1)
    crashed_now.count_crash()
    crashed_earlier = channel_of(1, 1)
    crashed_earlier.set_head(1, crashes=1)
    assert len(crashed_now.next_batch()) == len(crashed_earlier.next_batch()) == 1


def test_the_last_try_is_announced_and_a_message_that_keeps_crashing_is_not_run() -> None:
    channel = channel_of(1)
    attempts: list[Attempt] = []
    for tries in range(TRIES):
        channel.tries = tries
        attempts.append(channel.next_attempt())
    assert attempts == [Attempt.NORMAL] * (TRIES - 1) + [Attempt.LAST]
    channel.set_head(1, crashes=CRASHES_MAX)
    assert channel.next_attempt() is Attempt.GIVE_UP


def test_only_a_loaded_message_for_an_available_target_is_counted_as_a_crash_in_advance() -> None:
    channel = channel_of(1)
    assert not channel.may_crash_node(unavailable_calls=0)
    channel.last_loaded = 1
    assert channel.may_crash_node(unavailable_calls=UNAVAILABLE_CALLS_MAX - 1)
    assert not channel.may_crash_node(unavailable_calls=UNAVAILABLE_CALLS_MAX)
