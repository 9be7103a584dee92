"""Rewrites a secret, credential, certificate or token that releases up to 0.11 could read as plain UTF-8.

The error for such a file gives the command: ``python -m ringcast.legacy.convert_file [--token] FILE``.
"""

import stat
from pathlib import Path

import click

from ringcast.errors import ConfigError
from ringcast.security.credential import is_credential
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, keys_in, verbatim_key

from .secret_files import converted, verbatim_comment


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, resolve_path=True, path_type=Path))
@click.option("--token", "is_token", is_flag=True, help="The file holds an HTTP token.")
def convert_file(file: Path, is_token: bool) -> None:
    """Rewrite FILE as plain UTF-8, with the same keys."""
    data = file.read_bytes()
    plain = converted(data)
    if plain is None:
        raise click.ClickException(f"{file} holds a binary key, which needs no conversion")
    mode = stat.S_IMODE(file.stat().st_mode)
    try:
        write_private(file, plain.decode() if is_token or is_credential(plain) else _as_secret(data, plain, file))
    except ConfigError as error:
        raise click.ClickException(str(error)) from None
    file.chmod(mode)
    click.echo(f"{file} is now plain UTF-8")


def _as_secret(data: bytes, plain: bytes, file: Path) -> str:
    secret = Secret(keys_in(plain, f"the secret {file}"))
    verbatim = verbatim_key(data)
    return secret.render() + ("" if verbatim is None else verbatim_comment(verbatim.material))


if __name__ == "__main__":
    convert_file()
