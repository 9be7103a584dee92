"""A distributed actor runtime for asyncio, whose nodes discover each other.

Applications import the public API from this package.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from .actors.actor import Actor
from .actors.context import Context, Timer
from .actors.dicts import Cache, Dict
from .actors.durable import DurableActor
from .actors.indexes import Found, index
from .actors.messages import handler
from .actors.named import named
from .actors.placement import Labels, LeastLoaded, Local, Near, Ring
from .actors.pools import LeastBusy, RoundRobin
from .actors.props import Props, props
from .actors.provided import provided
from .actors.queues import FailedItem, Queue, QueueWriter
from .actors.ref import Ref, is_ref
from .actors.reminders import After, At, Cron, Every
from .actors.resumable import current_run
from .actors.retries import Retry, retry
from .actors.stored import StoredDict, StoredList, stored_dict, stored_list
from .actors.supervision import (
    PERMANENT,
    TEMPORARY,
    TRANSIENT,
    Backoff,
    Fatal,
    OneForAll,
    OneForOne,
    Restart,
    RestForOne,
)
from .actors.supervisor import ChildSpec, Supervisor
from .actors.topics import Cursor, Inbox, Topic
from .actors.verbs import broadcast, submit, tell, using, watching
from .discovery.member import (
    Event,
    LeaseLost,
    LeaseRegained,
    Member,
    MemberJoined,
    MemberLeft,
    MemberLost,
    MemberSuspected,
    View,
    ViewChanged,
)
from .discovery.sources.dns import Dns
from .discovery.sources.multicast import Zeroconf
from .discovery.sources.source import Seeds
from .errors import (
    EXECUTED,
    MAYBE_EXECUTED,
    NOT_SENT,
    ActorStopped,
    CallCycle,
    CallError,
    CallTimeout,
    Certainty,
    CodecError,
    ConfigError,
    HandshakeRefused,
    LockLost,
    MailboxFull,
    NodeStopped,
    NotAllowed,
    NotAMessage,
    RemoteError,
    RingcastError,
    RunCancelled,
    SecurityError,
    StaleActivation,
    StepInterrupted,
    StoreError,
    Unreachable,
    VersionConflict,
    WorkerLost,
    WrongArguments,
)
from .runtime.activation.middleware import Call, Proceed
from .runtime.clients.blocking import BlockingClient, connect
from .runtime.clients.client import Client
from .runtime.codec.constructors import trust_clients
from .runtime.codec.registered import register
from .runtime.config import NodeConfig
from .runtime.flow.dead_letters import DeadLetter
from .runtime.links.authorization import ActorName, Authorize
from .runtime.run import run
from .runtime.tasks.api import Tasks
from .runtime.tasks.kept import Kept
from .runtime.tasks.options import task
from .runtime.tasks.results import Results
from .security.credential import Credential
from .security.identity import Identity
from .security.material import Certificates
from .version import __version__ as __version__

if not TYPE_CHECKING and sys.platform == "win32":
    from .windows import Executor, Node
else:
    from .runtime.node.executor import Executor
    from .runtime.node.node import Node

__all__ = [
    "EXECUTED",
    "MAYBE_EXECUTED",
    "NOT_SENT",
    "PERMANENT",
    "TEMPORARY",
    "TRANSIENT",
    "Actor",
    "ActorName",
    "ActorStopped",
    "After",
    "At",
    "Authorize",
    "Backoff",
    "BlockingClient",
    "Cache",
    "Call",
    "CallCycle",
    "CallError",
    "CallTimeout",
    "Certainty",
    "Certificates",
    "ChildSpec",
    "Client",
    "CodecError",
    "ConfigError",
    "Context",
    "Credential",
    "Cron",
    "Cursor",
    "DeadLetter",
    "Dict",
    "Dns",
    "DurableActor",
    "Event",
    "Every",
    "Executor",
    "FailedItem",
    "Fatal",
    "Found",
    "HandshakeRefused",
    "Identity",
    "Inbox",
    "Kept",
    "Labels",
    "LeaseLost",
    "LeaseRegained",
    "LeastBusy",
    "LeastLoaded",
    "Local",
    "LockLost",
    "MailboxFull",
    "Member",
    "MemberJoined",
    "MemberLeft",
    "MemberLost",
    "MemberSuspected",
    "Near",
    "Node",
    "NodeConfig",
    "NodeStopped",
    "NotAMessage",
    "NotAllowed",
    "OneForAll",
    "OneForOne",
    "Proceed",
    "Props",
    "Queue",
    "QueueWriter",
    "Ref",
    "RemoteError",
    "RestForOne",
    "Restart",
    "Results",
    "Retry",
    "Ring",
    "RingcastError",
    "RoundRobin",
    "RunCancelled",
    "SecurityError",
    "Seeds",
    "StaleActivation",
    "StepInterrupted",
    "StoreError",
    "StoredDict",
    "StoredList",
    "Supervisor",
    "Tasks",
    "Timer",
    "Topic",
    "Unreachable",
    "VersionConflict",
    "View",
    "ViewChanged",
    "WorkerLost",
    "WrongArguments",
    "Zeroconf",
    "broadcast",
    "connect",
    "current_run",
    "handler",
    "index",
    "is_ref",
    "named",
    "props",
    "provided",
    "register",
    "retry",
    "run",
    "stored_dict",
    "stored_list",
    "submit",
    "task",
    "tell",
    "trust_clients",
    "using",
    "watching",
]
