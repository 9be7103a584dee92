"""The `ringcast` command line: its commands, their shared options, and their output."""


def main() -> None:
    """Run the command line."""
    from .commands import cli  # deferred, so that importing this package loads none of its modules

    cli(prog_name="ringcast")
