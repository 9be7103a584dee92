"""A scikit-learn grid search on two nodes, one of which is killed in the middle of a fit.

    pip install scikit-learn
    python examples/grid_search.py

Expect a last line that ends with ``the same scores as on one core``. Only the `with` lines in `main` concern ringcast.
"""
# pyright: basic

import contextlib
import os
import signal
import subprocess
import sys
import time
from functools import partial
from typing import Any

import joblib
from sklearn.datasets import load_digits
from sklearn.model_selection import GridSearchCV
from sklearn.svm import SVC

import ringcast.joblib

GRID = {"C": [0.1, 1, 10], "gamma": [0.0001, 0.001, 0.01]}
SECOND_NODE = "import sys, ringcast; pool = ringcast.Executor(bootstrap='join'); print(flush=True); sys.stdin.read()"


def search(scoring: Any = None) -> Any:
    images, digits = load_digits(return_X_y=True)
    return GridSearchCV(SVC(), GRID, cv=3, scoring=scoring).fit(images[:450], digits[:450])


def score_or_crash(node_pid: int, model: Any, images: Any, digits: Any) -> float:
    """Score as usual, but on the second node kill that node, so that the fitted model is lost."""
    if "IS_SECOND_NODE" in os.environ:
        with contextlib.suppress(ProcessLookupError):
            os.kill(node_pid, getattr(signal, "SIGKILL", signal.SIGTERM))  # on Windows the latter kills at once
        time.sleep(60)  # the worker ends with its node
    return float(model.score(images, digits))


def start_second_node(first: ringcast.Node) -> subprocess.Popen[bytes]:
    """On another machine, this would be ``ringcast up``."""
    joining = {"RINGCAST_CLUSTER": first.cluster, "RINGCAST_DISCOVERY": f"seeds:{first.address}", "IS_SECOND_NODE": "1"}
    pipe = subprocess.PIPE
    process = subprocess.Popen([sys.executable, "-c", SECOND_NODE], env=os.environ | joining, stdin=pipe, stdout=pipe)
    assert process.stdout is not None
    process.stdout.readline()
    return process


def main() -> None:
    with ringcast.Executor(cluster=f"grid-{os.getpid()}", discovery=[]) as pool, start_second_node(pool.node) as second:
        print(f"searching on {pool.slots} slots of {len(pool.node.members)} nodes", flush=True)
        with joblib.parallel_config(backend="ringcast"):
            found = search(partial(score_or_crash, second.pid))
        print(f"nodes left: {len(pool.node.members)}; tasks that ran again: {pool.node.stats()['tasks_again']}")
    if list(found.cv_results_["mean_test_score"]) != list(search().cv_results_["mean_test_score"]):
        sys.exit("THE RESULT IS WRONG")
    print(f"{found.best_params_} recognizes {found.best_score_:.1%} of the digits: the same scores as on one core")


if __name__ == "__main__":
    os.environ.setdefault("RINGCAST_LOG", "error")
    main()
