"""The command `ringcast`."""


def main() -> None:
    """Run the command line."""
    from .commands import cli  # late: importing a folder loads none of its modules

    cli(prog_name="ringcast")
