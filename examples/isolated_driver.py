"""A blocking driver on one machine of a LAN, which is restarted when it crashes or hangs.

    ringcast secret new lab.secret                            # once; then copy it to each machine with scp -p
    python examples/isolated_driver.py lab.secret --scale     # on the machine with the scale
    python examples/isolated_driver.py lab.secret             # on another machine, or in a second terminal

Expect the second program to weigh five samples and end. One crashes the driver (``WorkerLost``), and one hangs it
(``CallTimeout``). Each time, the next sample is weighed by a new process, while the first program keeps running until
Ctrl-C. docs/guides/lan.md has the settings for a system that must survive power cuts.
"""

import argparse
import os
import time

from ringcast import (
    Actor,
    ActorStopped,
    Backoff,
    CallTimeout,
    ChildSpec,
    Labels,
    Node,
    OneForOne,
    Supervisor,
    WorkerLost,
    handler,
    props,
    run,
)

GRAMS = {"salt": 12, "sand": 340, "sugar": 75}


class Scale(Actor, isolated=True, name="lab.Scale", restart_on=(OSError,)):
    """Stands in for the use of a vendor's library, which blocks and has two bugs."""

    def __init__(self, port: str) -> None:
        self._port = port

    @handler(timeout=5)
    async def weigh(self, sample: str) -> str:
        if sample == "anvil":
            os._exit(1)  # like a crash in C code
        if sample == "feather":
            time.sleep(3600)  # noqa: ASYNC251 (it waits for a reading that never settles)
        return f"{GRAMS[sample]} g on {self._port}, in process {os.getpid()}"


# A device can stay broken for hours. By default, its sixth restart in a minute would restart all other children too.
class Lab(Supervisor, name="lab.Lab", supervision=OneForOne(max_restarts=1_000_000, backoff=Backoff(limit=5))):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Scale, "/dev/ttyUSB0"), name="scale", on=Labels(device="scale"))]


async def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("secret", help="the file that `ringcast secret new` made")
    options.add_argument("--scale", action="store_true", help="the scale is plugged into this machine")
    options.add_argument("--listen", default="0.0.0.0:7400-7419", help="where to listen [default: %(default)s]")
    given = options.parse_args()

    node = Node(
        cluster="driver-example",
        listen=given.listen,
        secret=given.secret,
        labels={"device": "scale"} if given.scale else {},
        bootstrap=None if given.scale else "join",  # wait for the scale's machine, instead of starting alone
        split_brain="continue",  # one of two machines is no majority, and a pinned actor never runs twice
    )
    async with node:
        lab = await node.supervise(Lab, "Lab")
        if given.scale:
            print("serving the scale", flush=True)
            await node.serve_forever()
            return

        scale = await lab.child("scale")
        for sample in ("salt", "anvil", "sand", "feather", "sugar"):
            try:
                print(f"{sample}: {await scale.weigh(sample)}")
            except (WorkerLost, CallTimeout, ActorStopped) as error:  # a crash, a hang, or no device
                print(f"{sample}: {type(error).__name__}")


if __name__ == "__main__":
    run(main())
