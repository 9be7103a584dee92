"""The `ringcast` command line: its commands, their shared options, and their output."""


def main() -> None:
    """Run the command line."""
    from ringcast.system.terminal import print_utf8

    from .commands import cli  # deferred, so that importing this package loads none of its modules

    print_utf8()
    cli(prog_name="ringcast")
