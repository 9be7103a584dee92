"""Decides under which id a caller's job is stored, and which jobs a caller may find. No I/O.

A job is addressed like the run of a workflow: by the key of an actor, and an id. Usually both are the job's id. A
random id cannot be guessed, so it works for everybody who may call the job. One that comes from an idempotency key can
be computed, so the rules of `durable.workflows.handles.lookup` decide who may use it.

A caller may also choose the two apart, as the users of a gateway do, or use the id of somebody else's key. Its job then
gets a *derived* id, from both and from the caller's name, or a random one. It is found only at the key that the caller
has chosen, because a gateway authorizes its users by that.
"""

import hashlib
from collections.abc import Sequence
from typing import NamedTuple

from ...actors.job_target import KEYED_PREFIX
from ...actors.keys import plain_key
from ..durable.workflows.history.keys import FOR_HTTP_USER, bare_key, is_of_member
from .ledger.keys import is_job_id
from .ledger.records import JobRecord

MEMBER = ""
"""The prefix of the idempotency keys of full members."""

_ID_DIGITS = 32


def derived_id(actor_key: object, stored_key: str) -> str:
    """Return the id of the job that has an idempotency key, with its owner's prefix, at an actor's key."""
    text = ascii((actor_key, stored_key)).encode()
    return KEYED_PREFIX + hashlib.blake2b(text, digest_size=_ID_DIGITS // 2).hexdigest()


def address_of(actor_key: object) -> str:
    """Return the `JobRecord.address` of a job that is enqueued at an actor's key."""
    return ascii(plain_key(actor_key))


def handle_ids(job: JobRecord) -> tuple[str, str]:
    """Return the id of a job's handle, and the text by which that handle finds it, whoever holds the handle."""
    if job.key is None or job.unique_id is None:
        return job.id, job.id
    return bare_key(job.key), job.unique_id


class JobSearch(NamedTuple):
    """One caller's search for the job that a handle means.

    Attributes:
        actor_key: The key at which it asks.
        ids: Where it may be stored, in the order of preference.
        secret: The `JobRecord.unique_id` that the handle may have brought.
        keys: The stored idempotency keys whose jobs the caller may find. None for a full member, who finds all.
    """

    actor_key: object
    ids: list[str]
    secret: str
    keys: list[str] | None

    def allows(self, job: JobRecord) -> bool:
        """Return whether the caller may find one of the jobs that have those ids."""
        if self.keys is None:
            return True
        is_at_key = job.id == self.actor_key if job.address is None else job.address == address_of(self.actor_key)
        has_secret = job.key is None or job.unique_id == self.secret
        if job.address is None and has_secret:
            return True
        return is_at_key and (has_secret or job.key in self.keys)

    def choose(self, jobs: Sequence[JobRecord], id: str) -> JobRecord | None:
        """Return the job that is meant by the handle's `id`."""
        id = id.removeprefix(FOR_HTTP_USER)
        for job in jobs:
            is_meant = id in (job.id, job.unique_id) or bare_key(job.key or "") == id
            if is_meant and self.allows(job):
                return job
        return None


def search_for(actor_key: object, id: str, prefixes: Sequence[str | None]) -> JobSearch:
    """Plan a search. `prefixes` are those of the caller's own keys, and None stands for a user of a gateway."""
    is_for_http_user = id.startswith(FOR_HTTP_USER)
    id = id.removeprefix(FOR_HTTP_USER)
    is_member = MEMBER in prefixes and not is_for_http_user
    # An id that has an owner's prefix itself would reach that owner's jobs. A gateway shares its keys with its users.
    owners = [*(prefix for prefix in prefixes if prefix is not None), MEMBER] if is_member or is_of_member(id) else []
    keys = list(dict.fromkeys(owner + id for owner in owners))
    named = [one for one in (id, actor_key) if isinstance(one, str) and is_job_id(one)]
    is_random = id == actor_key and is_job_id(id) and not id.startswith(KEYED_PREFIX)
    derived = [] if is_random else [derived_id(actor_key, key) for key in keys]
    return JobSearch(actor_key, list(dict.fromkeys(derived + named)), id, None if is_member else keys)
