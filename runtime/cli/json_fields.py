"""The fields that each command prints with ``--json``. Its help ends with them, and so the reference has them too."""

from typing import Final

import click

FIELDS: Final = {
    ("up",): "event ('ready'), node, address, cluster, pid, members.",
    ("gateway",): "event ('ready'), url.",
    ("status",): (
        "cluster, formed (a node is a member), agreed (one view, or none yet), healthy (also, all are ready or "
        "leaving), nodes[id, host, address, answers, ready, waits_for, stands_by, release, view, secret, versions, "
        "stats], decides ('store', 'majority' or 'continue'), not_asking (members that keep the store from "
        "deciding), not_continuing (members without split_brain='continue', if others have it), losses[kind, name, "
        "members, survived], shortfall (members and expect, if there are too few), run_queues[name, limit, "
        "running, blocked, queued, oldest_wait_seconds, failed, paused, retrying, refused, blocked_without_slot, "
        "waiting_for_device, ended, ended_by_minute, failed_by_minute, median_seconds, condition], "
        "failures[actor_class, method, exception, count, first_at, last_at, error, unique_id, command], retrying "
        "(the same fields), schedules[name, schedule, next_at], devices[node, device, size, free, holders, "
        "waiting], attention[rule, grave, what]."
    ),
    ("members",): (
        "cluster, seen_by, view, members[id, host, address, labels, hosts, leaving, started_ms]; host is the "
        "machine, and hosts are the classes."
    ),
    ("actors",): (
        "total, silent, actors[actor, class, node, state, mailbox, running, supervisor, restarts, failures, "
        "failing_reminders]."
    ),
    ("locate", "state show"): (
        "actor, class, node; then active, or stored, schema, bytes, state, reminders, or deleted."
    ),
    ("why",): (
        "actor, node, host, state, since, placement, why_there, doing, waits_for, waits_for_tasks, "
        "waits_for_device and processes (if any), mailbox, wait_seconds, callers, chain, silent."
    ),
    ("queue list",): "silent, queues[name, durable, waiting, taken, failed, node].",
    ("queue failed",): "queue, more, items[id, tries, error, item].",
    ("queue retry", "queue drop", "queue clear"): "queue; then retried or dropped, and not_found; or deleted.",
    ("check",): (
        "source, checked (states, runs, reminders, messages), and findings, warnings, allowed and unchecked, each "
        "[class, kind, cause, remedy, count, keys]."
    ),
    ("runs list",): (
        "after, runs[id, actor, method, status, began, ended, error, cursor]; a job also has attempt and "
        "attempt_error (of its latest failed attempt), next_attempt_at and blocked_reason."
    ),
    ("runs start",): "class, id.",
    ("runs show",): (
        "id, actor, method, status, error, arguments, result, traceback, approvals, waits_for_device and line "
        "(if any), steps[name, status, tries, error]; a step may have result, traceback, child, request, decision "
        "and by. Values are truncated text."
    ),
    ("runs drop", "runs retry", "runs cancel"): (
        "matched, changed, skipped, left, errors (the first ten), if runs are selected."
    ),
    ("runs pause", "runs resume"): "queue, paused, running, queued.",
    ("checkpoints list", "checkpoints show"): (
        "checkpoints[hash, actor, bytes, age_seconds, damaged_file]; or those fields of one, and value."
    ),
    ("checkpoints delete", "checkpoints backup", "checkpoints restore"): (
        "actor, hash, deleted; or file, count, and for backup, damaged_files."
    ),
    ("store init",): "store, created.",
    ("store downgrade",): "store, functions, jobs.",
    ("store backup", "store restore", "store copy"): (
        "from, to, rows, replies, items, verified, source_changed, seconds."
    ),
    ("state retry", "state drop"): "ids, not_found, blocked, errors, silent.",
    ("state unsent",): (
        "silent, waiting, put_aside, omitted, messages[id, actor, target, method, error, tries, waiting, "
        "is_put_aside]; a run has is_run."
    ),
    ("restart",): "actor, node, restarted, state, failure.",
    ("stop",): "actor, node, stopped, state.",
    ("top",): (
        "summary, attention, causes (both, merged across nodes), totals, nodes, classes, queues (mailboxes), "
        "run_queues, schedules, failures, failed_total, retrying, retrying_total, work_queues, locks, topics, "
        "tasks, tree, undelivered, warnings, dead_letters, omitted."
    ),
    ("logs",): (
        "time (RFC 3339), host, node, level, actor and run (or null), text (escaped; a record's may have several "
        "lines)."
    ),
    ("profile",): "seconds, work[kind, name, seconds, line, line_share], missing[node, reason], silent.",
    ("tree",): "total, silent, tree[depth, actor, class_name, count, state, restarts, node].",
    ("tasks",): (
        "silent, tasks[function, state, count, node, submitter, age, items_left, waits_for, line], slots[node, "
        "total, used, lent]."
    ),
    ("plan",): (
        "enough (1,000 messages seen), turns, rate, saturated, moves, nodes_needed, rate_is_far, nodes[share, "
        "busy, share_after, busy_after, busy_after_high], remote, remote_after, tasks, caveats."
    ),
    ("deploy",): "release, error, data_files, left_out, workers[node, address, host, answers, release].",
    ("drain", "dissolve"): "node, address, and for drain, gone.",
    ("secret show", "secret rotate"): (
        "file; then keys[id, made, signs], or step, signs, accepts, next, or refused, waiting_for."
    ),
    ("doctor",): "counts, findings[level, about, found, todo].",
}
"""Brackets show the main fields of a list's items."""


def add_to_help(group: click.Group) -> None:
    """Give each command of the table its fields as the last paragraph of its help."""
    for paths, fields in FIELDS.items():
        for path in paths:
            command: click.Command = group
            for name in path.split():
                assert isinstance(command, click.Group)
                command = command.commands[name]
            command.epilog = f"Fields of --json: {fields}"
