"""The reference explains every warning and error that the source code logs, and nothing else."""

from collections import Counter

from docs.log_events.page import (
    CAUSES,
    SECTIONS,
    explained_sections,
    explanations,
    first_clause,
    levels_of,
    unexplained,
)
from docs.log_events.scan import PACKAGES, ROOT, scan

INDIRECT_CALLS = {
    "discovery/agreement/arbiter.py": 1,
    "discovery/driver.py": 3,
    "discovery/transport/stranger_log.py": 1,
    "runtime/durable/workflows/lifecycle/finisher.py": 1,
    "runtime/durable/workflows/replay/deviations.py": 1,
    "runtime/durable/workflows/replay/execution.py": 1,
    "runtime/node/instance.py": 1,
    "runtime/node/providers.py": 1,
    "runtime/stores/postgresql/store.py": 2,
    "runtime/stores/postgresql/views.py": 1,
    "runtime/stores/redis/store.py": 2,
    "runtime/tasks/submitting/notices.py": 1,
    "runtime/workers/worker_main.py": 1,
}
"""The log calls whose texts the scan finds through its `FORWARDERS` and `COMPOSERS`."""

PYTHON_WARNINGS = {
    "ringcast/django/_eager.py": "A job waits for its delay, which never passes under `RINGCAST_EAGER`.",
    "ringcast/joblib.py": "A loop is slow, because it runs in one process.",
    "runtime/clients/connected_line.py": "A client was closed late, by the garbage collector.",
}
"""The files that call `warnings.warn`, each once, and why that hides no wrong result, loss or leak."""


def test_every_warning_and_error_is_explained() -> None:
    missing = [text for text, event in unexplained().items() if event.levels != {"info"}]
    assert missing == [], "explain these in docs/log_events/"


def test_no_explanation_is_stale_or_repeated() -> None:
    explained = Counter(clause for section in SECTIONS for clause in explanations(section))
    logged = Counter({first_clause(text) for text in scan().events})
    assert list(explained - logged) == []


def test_every_explanation_has_a_meaning_an_action_and_a_valid_link() -> None:
    for section in SECTIONS:
        for clause, explanation in explanations(section).items():
            assert explanation.keys() <= {"cause", "meaning", "action", "see", "level"}, clause
            assert explanation["meaning"].endswith("."), clause
            assert explanation["action"].endswith("."), clause
            if "see" in explanation:
                assert (ROOT / f"docs/{explanation['see']}.md").exists(), clause


def test_every_warning_and_error_has_one_of_the_four_causes() -> None:
    advice = f"give it a cause from {CAUSES}. If none fits, fix the fault that it reports"
    for section in SECTIONS:
        for clause, explanation in explanations(section).items():
            if levels_of(clause, explanation) == {"info"}:
                assert "cause" not in explanation, f"{clause!r} is only an info event"
            else:
                assert explanation.get("cause") in CAUSES, f"{clause!r}: {advice}"


def test_the_page_shows_each_cause() -> None:
    page = explained_sections()
    causes = Counter(table.get("cause") for section in SECTIONS for table in explanations(section).values())
    for cause, words in CAUSES.items():
        assert page.count(f"**Cause:** {words}.") == causes[cause] > 0


def test_no_log_call_hides_its_text_from_the_scan() -> None:
    advice = "log a literal, or add the text's origin to FORWARDERS or COMPOSERS in docs/log_events/scan.py"
    assert dict(Counter(scan().indirect)) == INDIRECT_CALLS, advice


def test_each_of_pythons_warnings_has_a_reason() -> None:
    files = (file for package in PACKAGES for file in (ROOT / package).rglob("*.py"))
    calls = Counter(
        {file.relative_to(ROOT).as_posix(): file.read_text("utf-8").count("warnings.warn(") for file in files}
    )
    assert +calls == Counter(PYTHON_WARNINGS.keys()), "do the right thing or refuse, instead of warning"
