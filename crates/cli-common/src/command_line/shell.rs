//! Writes the shell completion scripts of a tool.
//!
//! A script contains no commands. It asks the program for each completion (see `complete`), so it cannot become
//! outdated.

use super::complete::{COMPLETE_COMMAND, COMPLETE_NO_DESCRIPTIONS_COMMAND};
use super::tree::Command;
use quorate_go_compat::flags::Hint;
use quorate_go_compat::quote;
use quorate_go_compat::word;

/// The scripts, by the names of shells that `completion` takes.
const SCRIPTS: [(&str, &str); 4] = [("bash", BASH), ("zsh", ZSH), ("fish", FISH), ("powershell", POWER_SHELL)];

/// Returns a tool's `completion` command, without a group.
pub const fn completion<Action: Copy>(action: Action) -> Command<Action> {
    // Field by field because a destructor for `Action` cannot run in a constant.
    let mut command = Command::leaf("completion [bash|zsh|fish|powershell]", "Generate completion script", action);
    command.long = EXPLANATION;
    command.words = Hint::OneOf(&["bash", "zsh", "fish", "powershell"]);
    command.usage_names_all = true;
    command.example = "source <(PROGRAM completion bash)";
    command
}

const EXPLANATION: &str = "Writes a shell completion script to standard output. To load it for this session only:

  bash        source <(PROGRAM completion bash)
  zsh         source <(PROGRAM completion zsh)
  fish        PROGRAM completion fish | source
  PowerShell  PROGRAM completion powershell | Out-String | Invoke-Expression

To load it in every session, put it where the shell looks for such scripts:

  bash        a file in /etc/bash_completion.d
  zsh         a file that begins with _ in a directory of $fpath, after `autoload -U compinit; compinit` in ~/.zshrc
  fish        a file in ~/.config/fish/completions with the program's name and .fish
  PowerShell  a file that the profile reads
";

/// Runs `completion`: the script for the shell that `words` name.
///
/// # Errors
/// What is wrong with the words.
pub fn write(words: &[String], program: &str) -> Result<String, String> {
    let [name] = words else { return Err(format!("accepts 1 arg(s), received {}", words.len())) };
    match SCRIPTS.iter().find(|(shell, _)| shell == name) {
        Some((_, template)) => Ok(script(template, program)),
        None => Err(format!("invalid argument {} for \"{program} completion\"", quote(&word::bytes(name)))),
    }
}

/// The script for a shell. `program` is the command path of a tool, such as `quorate ctl`: the script is for its first
/// word, with all the tools behind it.
fn script(template: &str, program: &str) -> String {
    let command = program.split(' ').next().unwrap_or_default();
    template
        .replace("BRIEF_QUESTION", COMPLETE_NO_DESCRIPTIONS_COMMAND)
        .replace("QUESTION", COMPLETE_COMMAND)
        .replace("TOOL", command)
}

const BASH: &str = r#"# bash completion for TOOL

_TOOL_complete() {
    local IFS=$'\n' tool="${1/#\~/$HOME}" word last="" current="${COMP_WORDS[COMP_CWORD]}" offered typed
    local -a words=()
    # bash takes words apart at = and :, which belong to flags and addresses.
    for word in "${COMP_WORDS[@]:1:COMP_CWORD}"; do
        if [[ ${#words[@]} -gt 0 && ( "$word" == [=:]* || "$last" == *[=:] ) ]]; then
            words[${#words[@]} - 1]+="$word"
        else
            words+=("$word")
        fi
        last="$word"
    done
    # Another name for the tool, such as an alias, is no program.
    type -P "$tool" >/dev/null || tool=TOOL
    offered=$("$tool" BRIEF_QUESTION "${words[@]}" 2>/dev/null) || return
    [[ "$current" != *[=:] ]] || current=""
    if [[ "${offered##*:}" == 0 ]]; then
        compopt -o filenames 2>/dev/null
        COMPREPLY=($(compgen -f -- "$current"))
        return
    fi
    [[ "${offered##*:}" != 6 ]] || compopt -o nospace 2>/dev/null
    # The program offers whole words, but bash replaces only the part behind the last = or :.
    typed="${words[${#words[@]} - 1]}"
    [[ "$typed" != -*=* ]] || typed="${typed#*=}"
    COMPREPLY=()
    while read -r word; do
        [[ -z "$word" ]] || COMPREPLY+=("${word:${#typed} - ${#current}}")
    done <<<"${offered%:*}"
}

complete -F _TOOL_complete TOOL
"#;

const ZSH: &str = r#"#compdef TOOL
# zsh completion for TOOL

_TOOL() {
    local tool="${(Q)~words[1]}" line
    local -a offered described suffix
    # Another name for the tool, such as an alias, is no program.
    whence -p -- "$tool" >/dev/null || tool=TOOL
    offered=("${(@f)$("$tool" QUESTION "${(@Q)words[2,CURRENT]}" 2>/dev/null)}")
    for line in "${(@)offered[1,-2]}"; do
        described+=("${${line%%$'\t'*}//:/\\:}")
        [[ "$line" != *$'\t'* ]] || described[-1]+=":${line#*$'\t'}"
    done
    # What is typed behind --flag= is a word of its own.
    [[ "$PREFIX" != -*=* ]] || compset -P '*='
    if [[ "$offered[-1]" == ":0" ]]; then
        _files
    elif (( $#described )); then
        [[ "$offered[-1]" != ":6" ]] || suffix=(-S '')
        _describe -V 'TOOL' described "${(@)suffix}"
    fi
}

if [[ "${funcstack[1]}" == "_TOOL" ]]; then
    _TOOL
else
    compdef _TOOL TOOL
fi
"#;

const FISH: &str = r#"# fish completion for TOOL

function __TOOL_complete
    set -l words (commandline -opc) (commandline -ct)
    set -l tool $words[1]
    # Another name for the tool, such as an alias, is no program.
    type -fq -- $tool; or set tool TOOL
    set -l offered ($tool QUESTION $words[2..-1] 2>/dev/null)
    # What is typed behind --flag= is offered together with the flag.
    set -l flag (string match -r -- '^-[^=]*=' $words[-1])
    if test "$offered[-1]" = ":0"
        __fish_complete_path (string replace -r -- '^-[^=]*=' '' $words[-1]) | string replace -r -- '^' "$flag"
    else
        for line in $offered[1..-2]
            echo "$flag$line"
        end
    end
end

complete -c TOOL -e
complete -c TOOL -f -k -a '(__TOOL_complete)'
"#;

const POWER_SHELL: &str = r#"# PowerShell completion for TOOL

Register-ArgumentCompleter -Native -CommandName 'TOOL' -ScriptBlock {
    param($wordToComplete, $commandAst, $cursorPosition)
    $words = @($commandAst.CommandElements | Select-Object -Skip 1 |
        Where-Object { $_.Extent.StartOffset -lt $cursorPosition } | ForEach-Object { $_.ToString() })
    # An empty word would be lost on its way to the program.
    if ($wordToComplete -eq '') { $words += '""' }
    $flag = if ($wordToComplete -match '^-[^=]*=') { $Matches[0] } else { '' }
    & 'TOOL' 'QUESTION' @words 2>$null | Where-Object { $_ -notlike ':*' } | ForEach-Object {
        $word, $explanation = $_ -split "`t", 2
        if (-not $explanation) { $explanation = $word }
        [System.Management.Automation.CompletionResult]::new("$flag$word", $word, 'ParameterValue', $explanation)
    }
}
"#;
