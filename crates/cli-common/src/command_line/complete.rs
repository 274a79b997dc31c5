//! Computes shell completions for the word at the cursor.
//!
//! Commands and flags come from the tree of commands, so the program accepts them. The caller looks up keys and members.
//! The protocol is that of etcd's tools, so their installed scripts work with this program too. Our own scripts are in `shell`.

use super::select::{find, first_word, flags_of, inherited};
use super::tree::{Command, Lookup};
use quorate_go_compat::flags::{Flag, Hint, Kind, Values};

/// The hidden command that a shell runs to get completions. Its arguments are the command line up to the cursor.
pub const COMPLETE_COMMAND: &str = "__complete";
/// The hidden command for a shell that shows no explanations.
pub const COMPLETE_NO_DESCRIPTIONS_COMMAND: &str = "__completeNoDesc";

/// The completions for the word at the cursor.
#[derive(Debug, Default)]
pub struct Completions {
    /// Words, each with its explanation.
    pub words: Vec<(String, &'static str)>,
    /// Whether names of files may stand there, too.
    pub files: bool,
}

/// A word that only the cluster can complete.
#[derive(Debug)]
pub struct LookupRequest<'a> {
    pub lookup: Lookup,
    /// The flags and words before the cursor.
    pub values: Values,
    /// The beginning of the word.
    pub typed: &'a str,
}

impl Completions {
    /// Builds completions from untrusted words, such as keys, and drops those that a shell would not treat as plain text.
    ///
    /// The filter is here and not in our scripts, because the scripts of earlier releases stay installed, and the one
    /// for bash expands what it is offered. It would run the key `$(reboot)`.
    fn from_untrusted(words: Vec<String>) -> Self {
        let is_plain = |word: &String| {
            !word.is_empty()
                && !word.starts_with('-')
                && word.chars().all(|character| character.is_alphanumeric() || "/._-:=@+,%".contains(character))
        };
        Self { words: words.into_iter().filter(is_plain).map(|word| (word, "")).collect(), files: false }
    }

    /// Formats the output for the shell: a line for each word that begins with `typed`, and a last line that says whether file
    /// names may follow.
    pub fn render(&self, request: &str, typed: &str) -> String {
        let (_, typed) = flag_and_value(typed).unwrap_or(("", typed));
        let (mut lines, mut has_directory) = (String::new(), false);
        for (word, explanation) in self.words.iter().filter(|(word, _)| word.starts_with(typed)) {
            has_directory |= word.ends_with('/');
            lines.push_str(word);
            if request == COMPLETE_COMMAND && !explanation.is_empty() {
                lines.push('\t');
                lines.push_str(explanation.lines().next().unwrap_or_default());
            }
            lines.push('\n');
        }

        // The numbers are those of etcd's tools: 4 forbids files, and 2 forbids a space behind the word.
        lines
            + match (self.files, has_directory) {
                (true, _) => ":0\n",
                (false, false) => ":4\n",
                (false, true) => ":6\n",
            }
    }

    fn of(hint: Hint) -> Self {
        match hint {
            Hint::Anything => Self::default(),
            Hint::File => Self { words: Vec::new(), files: true },
            Hint::OneOf(words) => {
                Self { words: words.iter().map(|word| ((*word).to_owned(), "")).collect(), files: false }
            }
        }
    }
}

/// Returns the completions if `arguments` are a completion request for the tool whose tree starts at `root`.
pub fn respond<Action>(root: &'static Command<Action>, arguments: &[String]) -> Option<String> {
    respond_with(root, arguments, |_| Vec::new())
}

/// Works like [`respond`], and gets keys and members from `look_up`.
pub fn respond_with<Action>(
    root: &'static Command<Action>,
    arguments: &[String],
    look_up: impl FnOnce(LookupRequest<'_>) -> Vec<String>,
) -> Option<String> {
    let (request, words) = arguments.split_first()?;
    if request != COMPLETE_COMMAND && request != COMPLETE_NO_DESCRIPTIONS_COMMAND {
        return None;
    }
    let (typed, before) = words.split_last().map_or(("", words), |(typed, before)| (typed.as_str(), before));
    // Some shells cannot pass an empty word.
    let typed = if typed == "\"\"" { "" } else { typed };
    Some(completions_for(root, before, typed, look_up).render(request, typed))
}

fn completions_for<Action>(
    root: &'static Command<Action>,
    before: &[String],
    typed: &str,
    look_up: impl FnOnce(LookupRequest<'_>) -> Vec<String>,
) -> Completions {
    let Ok((path, rest)) = find(root, "", before) else { return Completions::default() };
    let command = *path.last().expect("the path starts with the root");
    let flags = flags_of(&path);
    let flags_ended = rest.iter().any(|word| word == "--");
    if !flags_ended {
        let form = flag_and_value(typed).map(|(form, _)| form).or(before.last().map(String::as_str));
        let awaits_value = |flag: &Flag| flag.kind != Kind::Bool && forms(flag).any(|it| Some(it.as_str()) == form);
        if let Some(flag) = flags.iter().find(|flag| awaits_value(flag)) {
            return Completions::of(flag.hint);
        }
        if typed.starts_with('-') {
            let every_form = flags.iter().flat_map(|flag| forms(flag).map(|form| (form, flag.help)));
            let help = ("--help".to_owned(), "explains the command");
            return Completions { words: every_form.chain([help]).collect(), files: false };
        }
    }
    let topic = (command.name() == "help").then(|| find(root, "", &rest).ok()).flatten();
    let parent = topic.and_then(|(path, _)| path.last().copied()).unwrap_or(command);
    if !parent.children.is_empty() {
        let children = parent.children.iter().map(|child| (child.name().to_owned(), child.short));
        return Completions { words: children.collect(), files: false };
    }

    if let Some(lookup) = command.lookup {
        let Ok(mut values) = Values::read(&flags, &rest) else { return Completions::default() };
        values.inherited = inherited(&path).collect();
        return match (lookup, values.words.len()) {
            (Lookup::MemberNames, _) | (_, 0) => {
                Completions::from_untrusted(look_up(LookupRequest { lookup, values, typed }))
            }
            (_, 1) => Completions::of(command.words),
            _ => Completions::default(),
        };
    }
    // A command's completions apply only to its first argument.
    if flags_ended || first_word(&flags, &rest).is_some() {
        Completions::default()
    } else {
        Completions::of(command.words)
    }
}

/// Takes `--flag=value` apart.
fn flag_and_value(typed: &str) -> Option<(&str, &str)> {
    typed.split_once('=').filter(|(form, _)| form.starts_with('-'))
}

/// The forms in which a flag is typed.
fn forms(flag: &Flag) -> impl Iterator<Item = String> + use<> {
    let shorthand = flag.shorthand.map(|letter| format!("-{letter}"));
    shorthand.into_iter().chain([format!("--{}", flag.name)])
}

#[cfg(test)]
mod tests {
    use super::*;

    static ROOT: Command<()> = Command {
        inherited: &[
            Flag::new("write-out", Kind::Text, "").short('w').with_hint(Hint::OneOf(&["json", "simple"])),
            Flag::new("cacert", Kind::Text, "the server's authority").with_hint(Hint::File),
        ],
        ..Command::parent(
            "tool",
            "",
            &[
                Command {
                    flags: &[Flag::new("prefix", Kind::Bool, ""), Flag::new("limit", Kind::Int, "")],
                    ..Command::leaf("get KEY", "Gets a key", ())
                },
                Command {
                    inherited: &[Flag::new("cluster", Kind::Bool, "all of them")],
                    ..Command::parent("endpoint", "", &[Command::leaf("health", "", ())])
                },
                Command { words: Hint::File, ..Command::leaf("save FILE", "", ()) },
                Command { words: Hint::OneOf(&["bash", "zsh"]), ..Command::leaf("completion SHELL", "", ()) },
                Command::leaf("help [command]", "", ()),
            ],
        )
    };

    #[test]
    fn the_tree_is_offered_word_by_word() {
        let check = |line: &str, expected: &str| {
            let words: Vec<String> =
                std::iter::once(COMPLETE_NO_DESCRIPTIONS_COMMAND).chain(line.split(' ')).map(str::to_owned).collect();
            assert_eq!(respond(&ROOT, &words).expect("a question").replace('\n', " ").trim_end(), expected, "{line}");
        };
        check("", "get endpoint save completion help :4");
        check("\"\"", "get endpoint save completion help :4");
        check("e", "endpoint :4");
        check("x", ":4");
        check("x ", ":4");
        check("-w json endpoint ", "health :4");
        check("endpoint health --c", "--cacert --cluster :4");
        check("get --", "--prefix --limit --write-out --cacert --help :4");
        check("get -w", "-w :4");
        check("get -w ", "json simple :4");
        check("get --write-out=j", "json :4");
        check("get --limit ", ":4");
        check("get ", ":4");
        check("get -- --", ":4");
        check("save ", ":0");
        check("save a ", ":4");
        check("--cacert /etc/host", ":0");
        check("--cacert=/etc/host", ":0");
        check("completion ", "bash zsh :4");
        check("completion bash ", ":4");
        check("help ", "get endpoint save completion help :4");
        check("help endpoint ", "health :4");
    }

    #[test]
    fn only_plain_words_of_the_cluster_are_offered() {
        static TOOL: Command<()> = Command::parent("tool", "", &[Command::leaf("get", "", ()).completing(Lookup::Key)]);
        let keys =
            ["app/", "größe", "a:b=c", "", "--prefix", "$(x)", "`x`", "a b", "a\nb", "a\tb", "*", "~", "\x1b[2J"];
        let words = [COMPLETE_COMMAND, "get", ""].map(str::to_owned);

        let answer = respond_with(&TOOL, &words, |_| keys.map(str::to_owned).into());
        assert_eq!(answer.as_deref(), Some("app/\ngröße\na:b=c\n:6\n"));
    }

    #[test]
    fn explanations_follow_a_tabulator() {
        let answer = |words: &[&str]| respond(&ROOT, &words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>());
        assert_eq!(answer(&[COMPLETE_COMMAND, "g"]), Some("get\tGets a key\n:4\n".to_owned()));
        assert_eq!(answer(&["get", "g"]), None);
        assert_eq!(answer(&[]), None);
    }
}
