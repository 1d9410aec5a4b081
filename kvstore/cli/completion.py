"""Completion with Tab, in `kvstore shell`, bash, zsh, fish and PowerShell.

The scripts of --show-completion run kvstore with `_KVSTORE_COMPLETE=complete_SHELL`, and pass the
typed line in other variables.
"""

import os
import shlex
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from kvstore.cli.commands import COMMANDS, parser_of, subcommands
from kvstore.cli.exits import ExitCode
from kvstore.console.printing import write_line
from kvstore.errors import ConfigurationError
from kvstore.system.machine import home_folder

_POWERSHELL: Final = """\
Register-ArgumentCompleter -Native -CommandName kvstore -ScriptBlock {
    param($word, $line, $position)
    $Env:_KVSTORE_COMPLETE = "complete_powershell"
    $Env:_TYPER_COMPLETE_ARGS = $line.ToString()
    $Env:_TYPER_COMPLETE_WORD_TO_COMPLETE = $word
    kvstore | ForEach-Object {
        $value, $text = $_ -Split ":::"
        $kind = [System.Management.Automation.CompletionResultType]::ParameterValue
        [System.Management.Automation.CompletionResult]::new($value, $value, $kind, $text)
    }
    $Env:_KVSTORE_COMPLETE = $Env:_TYPER_COMPLETE_ARGS = $Env:_TYPER_COMPLETE_WORD_TO_COMPLETE = ""
}"""
_FISH: Final = "env _KVSTORE_COMPLETE=complete_fish _TYPER_COMPLETE_FISH_ACTION="
_FISH_LINE: Final = "_TYPER_COMPLETE_ARGS=(commandline -cp) kvstore"
_SCRIPTS: Final = {
    "bash": """\
_kvstore_completion() {
    local IFS=$'\\n'
    COMPREPLY=( $( env COMP_WORDS="${COMP_WORDS[*]}" COMP_CWORD=$COMP_CWORD \\
                   _KVSTORE_COMPLETE=complete_bash "$1" ) )
}
complete -o default -F _kvstore_completion kvstore""",
    "zsh": """\
#compdef kvstore
_kvstore_completion() {
  eval $(env _TYPER_COMPLETE_ARGS="${words[1,$CURRENT]}" _KVSTORE_COMPLETE=complete_zsh kvstore)
}
compdef _kvstore_completion kvstore""",
    "fish": f"""\
complete --command kvstore --no-files --arguments "({_FISH}get-args {_FISH_LINE})" \\
    --condition "{_FISH}is-args {_FISH_LINE}\"""",
    "powershell": _POWERSHELL,
    "pwsh": _POWERSHELL,
}
_INSTALL_PATHS: Final = {
    "bash": (".bash_completions/kvstore.sh", ".bashrc", "source ~/.bash_completions/kvstore.sh"),
    "zsh": (".zfunc/_kvstore", ".zshrc", "fpath+=~/.zfunc; autoload -Uz compinit; compinit"),
    "fish": (".config/fish/completions/kvstore.fish", "", ""),
}
"""For each shell: the path of its script, and the rc file and line that load the script."""


def candidates(before: Sequence[str], text: str) -> dict[str, str]:
    """Returns the completions of `text` after the words `before`, each with its help.

    Candidates are commands, options, and values of the option before `text`. Keys are not
    completed, so Tab sends no requests.
    """
    name = ""
    for word in before:
        deeper = f"{name} {word}".strip()
        name = deeper if deeper in COMMANDS else name
    parser = parser_of(name)
    option, equals, value = text.partition("=")
    if text.startswith("--") and equals:
        found = {f"{option}={each}": "" for each in parser.complete_value(option, value)}
    elif text.startswith("-"):
        found = parser.option_names()
    else:
        found = parser.complete_value(before[-1], text) if before else {}
        found = found or subcommands(name)
    return {each: found[each] for each in sorted(found) if each.startswith(text)}


def print_completions(instruction: str, environment: Mapping[str, str]) -> int:
    """Prints the tab completions that a shell's completion script requests. Returns the exit code.

    `instruction` names the shell, as in "complete_bash". `environment` holds the command line.
    """
    shell = instruction.removeprefix("complete_")
    if shell == "bash":
        words = _split(environment.get("COMP_WORDS", ""))
        at = int(environment.get("COMP_CWORD") or len(words))
        # Bash splits --output=json into three words.
        before = [each for each in words[1:at] if each != "="]
        text = "".join(words[at : at + 1]).removeprefix("=")
    else:
        line = environment.get("_TYPER_COMPLETE_ARGS", "")
        words = _split(line)[1:]
        is_mid_word = bool(words) and not line.endswith(" ")
        before, text = (words[:-1], words[-1]) if is_mid_word else (words, "")
    found = candidates(before, text)
    if environment.get("_TYPER_COMPLETE_FISH_ACTION") == "is-args":
        return ExitCode.DONE if found else ExitCode.NO
    for line in _format_candidates(shell, found):
        write_line(line)
    return ExitCode.DONE


def _split(line: str) -> list[str]:
    """Splits an unfinished line into words, tolerating an open quote."""
    for ending in ("", "'", '"'):
        try:
            return shlex.split(line + ending)
        except ValueError:
            pass
    return line.split()


def _format_candidates(shell: str, found: Mapping[str, str]) -> Iterator[str]:
    if shell == "zsh":
        if not found:
            yield "_files"
            return
        plain = str.maketrans(dict.fromkeys("\"'$`\\"))
        quoted = (f'"{v}":"{t.translate(plain).replace(":", "")}"' for v, t in found.items())
        yield f"_arguments '*: :(({' '.join(quoted)}))'"
        return
    separator = {"fish": "\t", "powershell": ":::", "pwsh": ":::"}.get(shell)
    for value, text in found.items():
        yield value if separator is None else f"{value}{separator}{text or ' '}"


def show_script() -> int:
    """Prints the tab-completion script for the user's shell, and returns the exit code."""
    write_line(_SCRIPTS[_current_shell()])
    return ExitCode.DONE


def install_script() -> int:
    """Installs the tab-completion script for the user's shell, and returns the exit code."""
    shell = _current_shell()
    if shell not in _INSTALL_PATHS:
        raise ConfigurationError(
            f"add the output of kvstore --show-completion to the profile of {shell}"
        )
    script, rc_name, line = _INSTALL_PATHS[shell]
    path = home_folder() / script
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(_SCRIPTS[shell] + "\n", encoding="utf-8")
    if rc_name:
        rc_path = home_folder() / rc_name
        before = rc_path.read_text(encoding="utf-8") if rc_path.exists() else ""
        if line not in before:
            with rc_path.open("a", encoding="utf-8") as file:
                file.write(f"\n{line}\n")
    write_line(f"installed {path}; tab completion works in new {shell} sessions")
    return ExitCode.DONE


def _current_shell() -> str:
    shell = Path(os.environ.get("SHELL", "powershell" if os.name == "nt" else "")).stem
    if shell not in _SCRIPTS:
        raise ConfigurationError(f"SHELL is {shell!r}; it must be one of {', '.join(_SCRIPTS)}")
    return shell
