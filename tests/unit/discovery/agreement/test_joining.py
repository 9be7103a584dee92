import random

from ringcast.discovery.agreement.joining import Founding, Joiner
from ringcast.discovery.member import Member
from ringcast.discovery.messages.agreement import AgreementMessage, Apply, Charter, Meet, Seeking
from ringcast.discovery.messages.claims import MemberClaim
from ringcast.discovery.messages.effects import Effect, Send
from ringcast.discovery.profile import LOCAL

NOW = 100.0
ME = Member("m", "m:1", {}, 5)
LOW = Member("a", "a:1", {}, 6)
HIGH = Member("z", "z:1", {}, 4)
WINDOW = LOCAL.discovery_window
A = MemberClaim("a", "a:1", 6)
B = MemberClaim("b", "b:1", 6)
Z = MemberClaim("z", "z:1", 6)


def applicant(founding: Founding | None = None, me: Member = ME) -> Joiner:
    made = Joiner(me, LOCAL, random.Random(1), founding or Founding(), Charter(), NOW)
    made.rounds.set_peers(["a:1", "z:1"], NOW)
    return made


def said(effects: list[Effect]) -> list[tuple[str, AgreementMessage]]:
    return [(effect.address, effect.message) for effect in effects if isinstance(effect, Send)]  # type: ignore[misc]


def test_only_the_application_lists_a_nodes_classes() -> None:
    me = Member("m", "m:1", {}, 5, frozenset({"Cart"}))
    joiner = applicant(me=me)
    assert {message for _, message in said(joiner.tick(NOW))} == {Seeking(ME, "m", True)}
    joiner.on_meet(meet("x"), A, NOW)
    assert {message for _, message in said(joiner.tick(NOW))} == {Apply("x", 0, me, Charter())}


def test_new_peers_are_greeted_at_once_unless_a_crowd_is_known_already() -> None:
    joiner = applicant()
    joiner.tick(NOW)
    joiner.rounds.set_peers([f"{number}:1" for number in range(9)], NOW)
    assert len(joiner.tick(NOW)) == 9
    joiner.rounds.set_peers([f"{number}:1" for number in range(10)], NOW)
    assert joiner.tick(NOW) == []
    assert len(joiner.tick(joiner.next_deadline())) == 10


def meet(generation: str, *, is_serving: bool = True) -> Meet:
    return Meet(generation, 3, 2, is_serving, True, ("a:1", "b:1", "m:1"))


def hello(member: Member, vote: str = "", *, is_candidate: bool = True) -> Seeking:
    return Seeking(member, vote, is_candidate)


def test_known_nodes_are_greeted_repeatedly() -> None:
    made = applicant()
    assert said(made.tick(NOW)) == [("a:1", hello(ME, "m")), ("z:1", hello(ME, "m"))]
    assert made.tick(NOW) == []
    assert NOW + 0.75 * LOCAL.retry <= made.next_deadline() <= NOW + 1.5 * LOCAL.retry
    made.rounds.set_peers(["a:1"], NOW)
    assert made.tick(NOW) == []
    made.rounds.set_peers(["a:1", "b:1"], NOW)
    assert [address for address, _ in said(made.tick(NOW))] == ["a:1", "b:1"]


def test_a_lone_node_founds_after_a_window_or_at_once_without_discovery() -> None:
    assert not applicant().must_found(NOW + WINDOW - 0.01)
    assert applicant().must_found(NOW + WINDOW)
    assert applicant(Founding(has_discovery=False)).must_found(NOW)
    assert not applicant(Founding(is_allowed=False)).must_found(NOW + 99)


def test_a_lower_id_goes_first_but_not_for_ever() -> None:
    made = applicant()
    made.on_seeking(hello(HIGH), NOW)
    made.on_seeking(hello(LOW), NOW + WINDOW)
    assert not made.must_found(NOW + WINDOW)
    assert made.must_found(NOW + 2.5 * WINDOW)
    made.on_seeking(hello(LOW), NOW + 4 * WINDOW)
    assert made.must_found(NOW + 4 * WINDOW)
    made.on_seeking(hello(LOW, is_candidate=False), NOW + WINDOW)
    assert made.must_found(NOW + WINDOW)


def test_with_expect_it_waits_for_votes() -> None:
    made = applicant(Founding(expect=3))
    made.tick(NOW)
    assert not made.must_found(NOW + WINDOW)
    made.on_seeking(hello(LOW, "m"), NOW + WINDOW)
    assert made.must_found(NOW + WINDOW)
    assert not made.must_found(NOW + 2 * WINDOW)


def test_a_vote_is_kept_for_two_windows() -> None:
    made = applicant()
    assert said(made.tick(NOW))[0][1] == hello(ME, "m")
    made.on_seeking(hello(LOW), NOW + WINDOW)
    assert said(made.tick(NOW + WINDOW))[0][1] == hello(ME, "m")
    made.on_seeking(hello(LOW), NOW + 2 * WINDOW)
    made.on_seeking(hello(Member("0", "0:1"), is_candidate=False), NOW + 2 * WINDOW)
    assert said(made.tick(NOW + 2 * WINDOW))[0][1] == hello(ME, "a")
    only_joins = applicant(Founding(is_allowed=False))
    assert said(only_joins.tick(NOW))[0][1] == hello(ME, "", is_candidate=False)


def test_any_answer_of_a_generation_is_enough_to_apply_there() -> None:
    made = applicant()
    made.on_meet(meet("x", is_serving=False), A, NOW)
    assert made.generation == "x"
    application = Apply("x", 0, ME, Charter())
    assert said(made.tick(NOW)) == [(address, application) for address in ("a:1", "b:1", "z:1")]
    assert not made.must_found(NOW + 9)


def test_an_applicant_switches_only_to_a_serving_generation_and_after_a_timeout() -> None:
    made = applicant()
    made.on_meet(meet("x", is_serving=False), A, NOW)
    made.on_meet(meet("y"), A, NOW + 1)
    assert made.generation == "x"
    made.on_meet(meet("y", is_serving=False), A, NOW + 3 * LOCAL.lease)
    assert made.generation == "x"
    made.on_meet(meet("y"), A, NOW + 3 * LOCAL.lease)
    assert made.generation == "y"


def test_a_generation_that_falls_silent_is_given_up() -> None:
    made = applicant()
    made.on_meet(meet("x"), A, NOW)
    made.on_meet(meet("x"), A, NOW + 2)
    made.tick(NOW + 2 + 3 * LOCAL.lease - 0.01)
    assert made.generation == "x"
    made.tick(NOW + 2 + 3 * LOCAL.lease)
    assert made.generation is None
    assert not made.must_found(NOW + 2 + 3 * LOCAL.lease)


def test_a_generation_that_more_than_half_of_its_voters_have_left_is_given_up() -> None:
    made = applicant()
    made.set_target("x", ("a:1", "b:1", "y:1", "z:1"), NOW)
    for gone in (A, MemberClaim("c", "c:1", 6), B, B):
        made.on_left(gone, NOW)
    assert made.generation == "x"  # half of them could decide, with a proof
    made.on_left(Z, NOW + 1)
    assert made.generation is None
    assert not made.must_found(NOW + 1 + WINDOW - 0.01)
    assert said(made.tick(NOW + 1))[0][1] == hello(ME, "m")
    made.on_left(Z, NOW + 1)  # there is no target generation


def test_an_applicant_is_not_counted_as_a_voter_of_the_generation() -> None:
    made = applicant()
    made.set_target("x", ("a:1", "m:1"), NOW)
    made.on_left(A, NOW)
    assert made.generation is None


def test_answers_that_contradict_each_other_start_no_flood() -> None:
    made = applicant()

    def rounds(now: float) -> int:
        count = 0
        for _ in range(100):
            made.on_meet(meet("x"), B, now)
            count += bool(made.tick(now))
            made.on_left(A, now)
            count += bool(made.tick(now))
        return count

    assert rounds(NOW) == 8
    assert rounds(NOW + 2 * LOCAL.retry) == 8


def test_a_generation_is_abandoned_when_all_its_contacts_have_left() -> None:
    made = applicant()
    made.on_meet(meet("x"), B, NOW)
    made.on_meet(meet("x"), Z, NOW)
    made.on_left(B, NOW)
    made.on_meet(meet("x"), B, NOW)
    made.on_left(Z, NOW)
    assert made.generation == "x"
    made.on_left(B, NOW)
    assert made.generation is None


def test_a_leaving_node_founds_no_generation() -> None:
    assert not applicant(me=Member("m", "m:1", {}, 5, leaving=True)).must_found(NOW + WINDOW)


def test_each_round_of_applications_goes_to_all_voters_and_to_other_peers_in_turn() -> None:
    made = applicant()
    others = {f"other-{number}:1" for number in range(9)}
    made.rounds.set_peers({"a:1", "b:1", *others}, NOW)
    assert not made.hears_target(NOW)
    made.on_meet(meet("x"), A, NOW)
    assert made.hears_target(NOW)
    assert not made.hears_target(NOW + LOCAL.lease)
    rounds = [{address for address, _ in said(made.tick(made.next_deadline()))} for _ in range(5)]
    assert all(len(asked) == 4 and {"a:1", "b:1"} < asked for asked in rounds)
    assert set[str]().union(*rounds) > others
