from ringcast.discovery.agreement.death_proofs import DeathProofs
from ringcast.discovery.messages.effects import Check
from ringcast.discovery.profile import LOCAL

NOW = 100.0
X = ("x", 1)
AGAIN = ("x", 2)
AT = "x:1"


def ended(*, trusts_refusal: bool = True, by_peer: bool = True) -> DeathProofs:
    death_proofs = DeathProofs(LOCAL, trusts_refusal=trusts_refusal)
    death_proofs.connected(X, AT)
    death_proofs.ended(X, NOW, by_peer=by_peer)
    return death_proofs


def test_an_ended_connection_a_refusal_and_no_objection_are_proof() -> None:
    death_proofs = ended()
    assert death_proofs.next_deadline() == NOW
    assert death_proofs.tick(NOW) == [Check(AT)]
    assert death_proofs.refused("y:1", NOW) == []
    assert death_proofs.refused(AT, NOW) == [X]
    assert death_proofs.refused(AT, NOW) == []
    assert death_proofs.next_deadline() == NOW + 0.05
    assert death_proofs.tick(NOW + 0.04) == []
    assert death_proofs.proven == {}
    death_proofs.tick(NOW + 0.05)
    assert death_proofs.proven == {X: NOW + 0.05}
    assert death_proofs.next_deadline() == float("inf")


def test_a_refusal_alone_is_no_proof_nor_is_a_time_limit() -> None:
    assert DeathProofs(LOCAL, trusts_refusal=True).refused(AT, NOW) == []
    assert ended(by_peer=False).refused(AT, NOW) == []
    assert ended(trusts_refusal=False).refused(AT, NOW) == []


def test_checks_slow_down_after_a_few_attempts() -> None:
    death_proofs = ended()
    at: list[float] = []
    for _ in range(5):
        at.append(death_proofs.next_deadline() - NOW)
        assert death_proofs.tick(death_proofs.next_deadline()) == [Check(AT)]
    assert [round(seconds, 3) for seconds in at] == [0.0, 0.2, 0.4, 1.4, 2.4]


def test_another_incarnation_at_the_address_is_as_good_as_a_refusal() -> None:
    assert ended().answered(AT, AGAIN, NOW) == [X]


def test_an_answer_by_the_same_incarnation_prevents_a_proof() -> None:
    death_proofs = ended()
    assert death_proofs.answered(AT, X, NOW) == []
    assert death_proofs.refused(AT, NOW) == []


def test_a_message_after_the_disconnect_restarts_the_proof() -> None:
    death_proofs = ended()
    death_proofs.refused(AT, NOW)
    at = NOW + 0.02
    death_proofs.heard(X, at)
    assert death_proofs.tick(at + 0.5) == []
    assert death_proofs.refused(AT, at + 0.5) == []
    assert death_proofs.tick(at + LOCAL.lease) == [Check(AT)]
    assert death_proofs.refused(AT, at + LOCAL.lease) == [X]


def test_a_late_message_requires_a_new_refusal() -> None:
    death_proofs = ended()
    death_proofs.refused(AT, NOW)
    at = NOW + 0.005
    death_proofs.heard(X, at)
    assert death_proofs.refused(AT, NOW + 0.001) == []
    assert death_proofs.tick(at) == [Check(AT)]
    assert death_proofs.refused(AT, at) == [X]
    death_proofs.tick(at + 0.04)
    assert death_proofs.proven == {}
    death_proofs.tick(at + 0.05)
    assert list(death_proofs.proven) == [X]


def test_an_objection_blocks_a_new_proof_for_one_lease() -> None:
    death_proofs = ended()
    death_proofs.refused(AT, NOW)
    death_proofs.withdraw(X, NOW + 0.005)
    assert death_proofs.refused(AT, NOW + 0.5) == []
    assert death_proofs.refused(AT, NOW + 0.005 + LOCAL.lease) == [X]


def test_a_new_connection_cancels_the_proof() -> None:
    death_proofs = ended()
    death_proofs.connected(X, AT)
    assert death_proofs.is_connected(X)
    assert death_proofs.refused(AT, NOW) == []


def test_a_newer_incarnation_or_a_proposers_proof_counts_without_trusting_refusals() -> None:
    death_proofs = DeathProofs(LOCAL, trusts_refusal=False)
    death_proofs.connected(X, AT)
    death_proofs.prove(X, NOW)
    death_proofs.prove(("y", 1), NOW)
    death_proofs.prove(("z", 1), NOW)
    assert sorted(death_proofs.proven) == [X, ("y", 1), ("z", 1)]
    assert not death_proofs.is_connected(X)


def test_proof_is_withdrawn_and_gathered_again() -> None:
    death_proofs = ended()
    death_proofs.refused(AT, NOW)
    death_proofs.tick(NOW + 1)
    death_proofs.withdraw(X, NOW + 1)
    assert death_proofs.proven == {}
    assert death_proofs.tick(NOW + 1 + LOCAL.lease) == [Check(AT)]
    assert death_proofs.refused(AT, NOW + 3) == [X]
    # No proof starts for an incarnation whose connection never closed.
    death_proofs.prove(("y", 1), NOW)
    death_proofs.withdraw(("y", 1), NOW)
    assert death_proofs.proven == {}
    death_proofs.withdraw(("z", 1), NOW)


def test_evidence_about_non_members_is_forgotten() -> None:
    death_proofs = ended()
    death_proofs.prove(("y", 1), NOW)
    death_proofs.prove(("z", 1), NOW)
    death_proofs.forget({("z", 1)}, NOW + 61)
    assert sorted(death_proofs.proven) == [("z", 1)]
    assert death_proofs.tick(NOW + 61) == []
    assert death_proofs.next_deadline() == float("inf")
