"""A command's help names the fields that it prints with --json."""

import pytest
from click.testing import CliRunner

from ringcast.runtime.cli.commands import cli
from ringcast.runtime.cli.json_fields import FIELDS


@pytest.mark.parametrize("path", [path for paths in FIELDS for path in paths])
def test_each_command_of_the_table_takes_json_and_shows_its_fields(path: str) -> None:
    options, _, fields = CliRunner().invoke(cli, [*path.split(), "--help"]).output.partition("Fields of --json:")
    assert "--json" in options
    assert fields.strip()
