"""Which release a worker takes."""

import random

import pytest

from ringcast.discovery.features import CODE, HOSTING
from ringcast.discovery.member import Member
from ringcast.runtime.cli.releases.release import CodeRelease, release_to_take

OLD = CodeRelease(1, "a" * 16, is_settled=True)
ROLLING = CodeRelease(2, "b" * 16)
NEW = CodeRelease(2, "b" * 16, is_settled=True)


@pytest.mark.parametrize("release", [OLD, ROLLING])
def test_a_release_is_read_from_a_members_features(release: CodeRelease) -> None:
    assert CodeRelease.announced_in({CODE: release.feature}) == release


@pytest.mark.parametrize("feature", ["", "../../../etc/abc 1 settled", f"{'a' * 16} {'9' * 5000} settled"])
def test_any_other_text_is_no_release(feature: str) -> None:
    assert CodeRelease.parse(feature) is None


@pytest.mark.parametrize(
    ("own", "others", "is_joining", "failed", "wanted"),
    [
        (None, [], True, [], None),
        (None, [OLD, ROLLING], True, [], ROLLING),
        (None, [OLD, ROLLING], True, [ROLLING.digest], OLD),
        (OLD, [ROLLING], False, [], None),
        (OLD, [NEW], False, [], NEW),
        (OLD, [NEW], True, [NEW.digest], NEW),
        (ROLLING, [NEW], False, [], NEW),
        (NEW, [OLD, ROLLING], True, [], None),
    ],
)
def test_the_release_to_take(
    own: CodeRelease | None, others: list[CodeRelease], is_joining: bool, failed: list[str], wanted: CodeRelease | None
) -> None:
    assert release_to_take(own, others, is_joining=is_joining, failed=failed) == wanted


@pytest.mark.parametrize("seed", range(20))
def test_no_worker_stays_behind_a_settled_release_or_goes_back(seed: int) -> None:
    rng = random.Random(seed)
    workers = [CodeRelease(number, f"{number % 3:016x}", rng.random() < 0.5) for number in rng.choices(range(6), k=5)]
    before = list(workers)
    for _ in range(2):
        for index in rng.sample(range(5), 5):
            wanted = release_to_take(workers[index], workers, is_joining=rng.random() < 0.3, failed=())
            workers[index] = wanted or workers[index]
    assert all(now >= then for now, then in zip(workers, before, strict=True))
    assert all(min(workers) >= release for release in workers if release.is_settled)


def test_only_a_worker_gives_up_its_classes_with_its_incarnation() -> None:
    plain = Member("a", "127.0.0.1:1", incarnation=1, hosts=frozenset({"A"}), hosts_by_value=True)
    assert plain.reborn(2).hosts == {"A"}
    worker = Member("a", "127.0.0.1:1", {}, 1, frozenset({"A"}), True, features={CODE: "", HOSTING: "x"})
    assert worker.reborn(1) == worker
    assert worker.reborn(2) == Member("a", "127.0.0.1:1", incarnation=2, features={CODE: ""})
