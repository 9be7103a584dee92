"""scikit-learn workloads. Each takes a number of samples, and returns an answer that no backend may change."""
# pyright: basic

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from sklearn.datasets import make_classification
from sklearn.ensemble import RandomForestClassifier
from sklearn.model_selection import GridSearchCV, cross_val_score
from sklearn.svm import SVC


def _data(samples: int) -> Any:
    return make_classification(samples, 60, n_informative=20, random_state=0)


def _search(samples: int) -> list[float]:
    search = GridSearchCV(SVC(), {"C": [0.1, 1, 10], "gamma": [0.001, 0.01]}, cv=3, n_jobs=-1, refit=False)
    return list(search.fit(*_data(samples)).cv_results_["mean_test_score"])


def _validate(samples: int) -> list[float]:
    return list(cross_val_score(SVC(), *_data(samples), cv=10, n_jobs=-1))


def _forest(samples: int) -> list[float]:
    forest = RandomForestClassifier(max(4, samples // 25), n_jobs=-1, random_state=0)
    return list(forest.fit(*_data(samples)).predict_proba(_data(50)[0])[:, 0])


MODELS: dict[str, Callable[[int], list[float]]] = {
    "GridSearchCV": _search,
    "cross_val_score": _validate,
    "RandomForestClassifier": _forest,
}
