"""The strings of a handler are found in all code that it names, and in no other."""

from ringcast.interpreter.literals import literals_of

STEPS = ("charge", "ship")


class Order:
    def place(self) -> list[str]:
        return [*STEPS, *(self.last_step() for _ in STEPS), "mail"]

    def last_step(self) -> str:
        return "archive"

    def refund(self) -> str:
        return "unrelated"


def test_constants_methods_and_nested_code_are_followed() -> None:
    assert literals_of(Order.place, Order) == {"charge", "ship", "mail", "archive"}
