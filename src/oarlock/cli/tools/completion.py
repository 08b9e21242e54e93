"""`oarlock completion`: prints a shell completion script."""

import click

from oarlock.cli import oarlock
from oarlock.cli.flags import command


@command("completion")
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion_command(shell: str) -> None:
    """Print a shell completion script.

    To enable completion:

    \b
    bash  add to ~/.bashrc: eval "$(oarlock completion bash)"
    zsh   add to ~/.zshrc:  eval "$(oarlock completion zsh)"
    fish  run: oarlock completion fish > ~/.config/fish/completions/oarlock.fish
    """
    from click.shell_completion import get_completion_class

    kind = get_completion_class(shell)
    if kind is not None:
        click.echo(kind(oarlock, {}, "oarlock", "_OARLOCK_COMPLETE").source())
