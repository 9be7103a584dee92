"""Values of the kinds that model SDKs use: declared renames, deferred schemas, and typing_extensions' TypedDict."""

from typing import Any

import pytest
from typing_extensions import TypedDict

from ringcast import DurableActor, StoreError, stored_list, testing
from ringcast.runtime.codec.state_format import StateForm
from tests.unit.runtime.codec.samples import make_codec
from tests.unit.runtime.codec.test_unknown_fields import deploy, loaded, saved
from tests.unit.runtime.codec.test_unknown_fields import undeploy as undeploy

HEADS = [
    "class Usage(pydantic.BaseModel):",
    "@dataclass\nclass Usage:",
    "@pydantic.dataclasses.dataclass\nclass Usage:",
]
ALIASES = ["alias='old'", "validation_alias=pydantic.AliasChoices('new', pydantic.AliasPath('old'))"]


def release(head: str, field: str) -> Any:
    return deploy(f"import pydantic.dataclasses\n{head} {field}\n@dataclass\nclass Reply: usage: Usage\n")


@pytest.mark.parametrize("quote", ["", '"'])
@pytest.mark.parametrize("alias", ALIASES)
@pytest.mark.parametrize("head", HEADS)
def test_a_declared_rename_keeps_the_value(head: str, alias: str, quote: str) -> None:
    old = release(head, "old: int = 0")
    state, nested = saved(old.Usage, old.Usage(old=7)), saved(old.Reply, old.Reply(old.Usage(old=7)))
    message = make_codec().pack(old.Usage(old=7))
    new = release(head, f"new: {quote}typing.Annotated[int, pydantic.Field({alias})]{quote} = 0")
    for usage in (loaded(new.Usage, state), loaded(new.Reply, nested).usage, make_codec().unpack(message)):
        assert vars(usage) == {"new": 7}
        assert getattr(usage, "model_fields_set", {"new"}) == {"new"}


def test_a_rename_counts_although_another_field_names_an_import_for_type_checkers() -> None:
    old = release(HEADS[1], "old: int = 0; cost: Missing | None = None")
    state = saved(old.Usage, old.Usage(7))
    new = release(HEADS[1], "new: typing.Annotated[int, pydantic.Field(alias='old')] = 0; cost: Missing | None = None")
    assert loaded(new.Usage, state).new == 7


@pytest.mark.parametrize("hint", ["typing.Annotated[int, pydantic.Field(alias='other')]", "'Missing'", "int"])
def test_an_undeclared_rename_is_still_refused(hint: str) -> None:
    old = release(HEADS[1], "old: int = 0")
    state = saved(old.Usage, old.Usage(7))
    with pytest.raises(StoreError, match="as if one were renamed"):
        loaded(release(HEADS[1], f"new: {hint} = 0").Usage, state)


def test_migrate_gets_the_stored_name() -> None:
    old = release(HEADS[0], "old: int = 0")
    state = saved(old.Reply, old.Reply(old.Usage(old=7)))
    new = release(HEADS[0], "new: int = pydantic.Field(0, alias='old')")

    class Converter:
        def migrate(self, old: Any, schema: int) -> Any:
            return new.Reply(new.Usage(old=old["usage"].old * 2))

    form = StateForm(new.Reply, 2)
    assert form.state(form.unpack(make_codec(), state, for_migration=True)[1], 1, Converter()).usage.new == 14


def test_a_model_whose_schema_is_deferred_loads_at_the_first_try() -> None:
    base = "class Base(pydantic.BaseModel): model_config = pydantic.ConfigDict(extra='allow', defer_build=True)\n"
    reply = deploy(f"{base}class Reply(Base): text: str").Reply.model_construct(text="hello")
    reply._request_id = "1"
    assert make_codec().unpack_stored(make_codec().pack([reply]), value_at=0)[0].text == "hello"


class Said(TypedDict):
    content: str


class Transcript(DurableActor[int]):
    items = stored_list(Said)

    async def add(self, item: Any) -> list[Said]:
        await self.items.append(item)
        return await self.items.last(5)


@testing.simulated
async def test_items_may_be_typed_dicts_of_typing_extensions() -> None:
    async with testing.cluster(1) as c:
        assert await c.ref(Transcript, 1).add({"content": "hi"}) == [{"content": "hi"}]
        with pytest.raises(TypeError, match="holds Said, not str"):
            await c.ref(Transcript, 1).add("hi")
