"""The arguments and help of `edit`. `edit_job` does the work."""

from argparse import Namespace

from kvstore.cli.options import Options
from kvstore.cli.parser import Parser, argument_bytes


def add_edit(parser: Parser) -> None:
    """Change a value in your editor.

    The command opens the value in VISUAL or EDITOR, or else in vi, and on Windows in Notepad. When
    the editor exits, it stores the text and prints the revision. The key keeps its TTL, and an
    absent key is created. It writes nothing if the file is unchanged or empty, or if the editor
    fails.

    If the key has changed or expired meanwhile, nothing is written and the exit code is 6. Whenever
    the command cannot store your text, it keeps the file, and prints a put that stores it unless
    the key changes first.

    examples:
      kvstore edit config/app
      VISUAL='code --wait' kvstore edit config/app

    The editor must keep running until you have saved the file. If the value has no final newline,
    the command removes the one that editors add. It refuses locks, and values that are not UTF-8
    text. The file is in TMPDIR, and only you can read it.

    JSON: {"key", "changed", "revision"}. The revision of an absent key is 0.
    """
    parser.add_argument("key", metavar="KEY", type=argument_bytes, help="Which key.")
    parser.set_defaults(run=_edit)


def _edit(options: Options, args: Namespace) -> None:
    from kvstore.cli.keys.edit_job import run_edit  # noqa: PLC0415 - not for --help

    run_edit(options, args)
