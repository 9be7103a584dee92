"""Plays the same generated workflows and trees on the release before and on this checkout, and compares their effects.

    python -m tests.released.generated [workflows | trees] [--first N] [--count N]

Each seed has five workflows and one tree. In every fourth seed, the workflows begin on the release, and go on from its
store on both sides. The release's code is taken from this checkout's history, so a shallow clone does not do.

It exits with 1 if a program has other effects here than on the release. Mend that. Only if the release's result was
plainly wrong, add the kind of difference and its reason to corrections.py.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import tempfile
import textwrap
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.released.check import CHECKOUT, RELEASES, extract
from tests.released.generated.comparison import Correction, Difference, Effects, compare
from tests.released.generated.corrections import CORRECTIONS
from tests.released.generated.recorder import Recorder

KINDS = ("workflows", "trees")
BREAK = "DIFFERS"


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kind", nargs="?", choices=KINDS, help="both by default")
    parser.add_argument("--first", type=int, default=0, metavar="N", help="the first seed")
    parser.add_argument("--count", type=int, default=40, metavar="N", help="seeds; with 1, diffs are whole")
    parser.add_argument("--code", metavar="COMMIT", help="try this commit's code instead of the checkout's")
    parser.add_argument("--verbose", action="store_true", help="also show the corrections and the races")
    return parser.parse_args()


class Pair:
    """The processes of the release and of the checkout."""

    def __init__(self, old: Recorder, new: Recorder, corrections: list[Correction], store_file: Path) -> None:
        self._old = old
        self._new = new
        self._corrections = corrections
        self._store_file = str(store_file)

    def play(self, kind: str, seed: int) -> tuple[int, list[Difference]]:
        """Play a seed in both processes. Return how many programs it has, and those that differ."""
        files = [self._store_file] if kind == "workflows" else []
        if kind == "workflows":
            self._old.ask("begin", seed, self._store_file)
        with ThreadPoolExecutor(1) as pool:
            asking = pool.submit(self._new.ask, kind, seed, 0, *files)
            old = self._old.ask(kind, seed, 0, *files)
            new = asking.result()

        def on_release(timing: int) -> Effects:
            return self._old.ask(kind, seed, timing, *files) if timing else old

        return len(new), compare(on_release, new, self._corrections)


def check(pair: Pair, kind: str, options: argparse.Namespace) -> bool:
    """Play the seeds of one kind, print what differs, and return whether nothing has broken."""
    programs = 0
    verdicts = Counter[str]()
    for seed in range(options.first, options.first + options.count):
        count, differences = pair.play(kind, seed)
        programs += count
        for difference in differences:
            verdict = difference.excuse or BREAK
            verdicts[verdict] += 1
            if verdict == BREAK or options.verbose:
                print(f"\n{verdict}: seed {seed}, {difference.program}")
                print(textwrap.indent(difference.diff(is_whole=options.count == 1), "    "))
                print(f"replay it with: {replay_command(kind, seed, options)}", flush=True)
    print(f"-- {kind}: {options.count} seeds, {programs} programs, {programs - verdicts.total()} with the same effects")
    for verdict, count in verdicts.most_common():
        print(f"   {count:4}  {verdict}", flush=True)
    return BREAK not in verdicts


def replay_command(kind: str, seed: int, options: argparse.Namespace) -> str:
    command = f"python -m tests.released.generated {kind} --first {seed} --count 1"
    return f"{command} --code {options.code}" if options.code else command


def main(folder: Path) -> int:
    options = arguments()
    release = extract(RELEASES[-1], folder / "release")
    code = extract(options.code, folder / "code") if options.code else CHECKOUT
    with (
        contextlib.closing(Recorder(release, folder / "on-release")) as old,
        contextlib.closing(Recorder(code, folder / "on-code")) as new,
    ):
        pair = Pair(old, new, CORRECTIONS, folder / "store")
        results = [check(pair, kind, options) for kind in KINDS if options.kind in (kind, None)]
    print("generated programs: " + ("as released" if all(results) else "they differ"))
    return 0 if all(results) else 1


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        sys.exit(main(Path(temporary).resolve()))
