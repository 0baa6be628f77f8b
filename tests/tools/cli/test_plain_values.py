"""Values that bypass typer's converters get the results and the errors that typer would give them."""

import pytest
import typer

from pytikv.tools.cli.commands import COMMANDS, make_app
from pytikv.tools.cli.plain_values import pass_plain_values

WORDS = ["", " ", "x", "2", "-1", "1.5", "90s", "1ttl", "hex", "HEX", "true", "é\udc80"]


def outcome(process, parameter, ctx, value):
    try:
        result = process(parameter, ctx, value)
    except Exception as error:
        return type(error), str(error)
    # Typer gives the command None for an empty list or tuple.
    return (type(result), result) if result not in ((), []) else ()


def parameters_of(command):
    ctx = typer.Context(command)
    yield from ((parameter, ctx) for parameter in command.params if not parameter.is_eager)
    for subcommand in getattr(command, "commands", {}).values():
        yield from parameters_of(subcommand)


@pytest.mark.long(after=1)
@pytest.mark.parametrize("name", sorted(COMMANDS, key=lambda name: name != "serve"))
def test_each_parameter_gets_what_typer_would_give_it(name):
    root = typer.main.get_group(make_app(name))
    pass_plain_values(root, typer.Context(root))
    for parameter, ctx in parameters_of(root):
        is_list = parameter.multiple or parameter.nargs == -1
        given = [(), *((word,) for word in WORDS), WORDS] if is_list else WORDS
        for value in [None, parameter.default, *given]:
            ours = outcome(lambda one, *rest: one.process_value(*rest), parameter, ctx, value)
            assert ours == outcome(type(parameter).process_value, parameter, ctx, value), (parameter.name, value)
