"""The core of a node can be imported and built where no service exists."""

import subprocess
import sys

PROGRAM = """
import sys

# None in `sys.modules` makes an import fail, as if the folder had been deleted.
for folder in ("clients", "durable", "http", "reports", "shared", "stores", "tasks", "tracing"):
    sys.modules[f"ringcast.runtime.{folder}"] = None

from ringcast.runtime.activation.placement.hosted_classes import HostedClasses
from ringcast.runtime.config import NodeConfig
from ringcast.runtime.flow.dead_letters import DeadLetters
from ringcast.runtime.links.authorization import AuthorizationGuard
from ringcast.runtime.node.core import Core, new_router
from ringcast.security.trust import Trust

config = NodeConfig()
trust = Trust.found(None, "core")
router = new_router(config)
core = Core(
    config,
    trust,
    config.membership_profile(is_local=True),
    router,
    HostedClasses(trust.node_id, router, allow_pickle=False),
    DeadLetters(10, trust.node_id),
    guard=AuthorizationGuard(trust.node_id, "core", None),
    tracer=None,
    disk=None,
    continue_after=None,
)
print(core.host.count(), core.host.view)
"""


def test_the_core_needs_no_service() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=100, check=False)
    assert (done.returncode, done.stdout) == (0, "0 None\n"), done.stderr
