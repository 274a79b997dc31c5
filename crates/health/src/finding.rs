//! One problem or risk, with its remedy.

/// How urgent a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The cluster serves no client, or its backup does not protect it.
    Failure,
    Alarm,
    Warning,
}

impl Kind {
    pub fn word(self) -> &'static str {
        match self {
            Self::Failure => "failure",
            Self::Alarm => "alarm",
            Self::Warning => "warning",
        }
    }
}

/// A problem or a risk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub kind: Kind,
    /// The labels of the members that it concerns, unless the text names them.
    pub members: Vec<String>,
    /// It begins in lower case, has no final period, and has no control characters.
    pub text: String,
    /// The commands of the remedy, in the order in which they are to be run.
    pub commands: Vec<String>,
}

impl Finding {
    pub fn new(kind: Kind, text: &str) -> Self {
        // Texts quote names and errors, which must not steer a terminal.
        let text = text.replace(char::is_control, " ");
        Self { kind, members: Vec::new(), text, commands: Vec::new() }
    }

    pub fn warning(text: &str) -> Self {
        Self::new(Kind::Warning, text)
    }

    pub(crate) fn with_commands(self, commands: impl IntoIterator<Item = String>) -> Self {
        Self { commands: commands.into_iter().collect(), ..self }
    }

    /// Returns the finding as the lines of a terminal.
    pub fn lines(&self) -> String {
        let kind = capitalized(self.kind.word());
        let members = if self.members.is_empty() { String::new() } else { format!(" for {}", self.members.join(", ")) };
        let commands: String = self.commands.iter().flat_map(|command| ["\n    ", command]).collect();
        format!("{kind}{members}: {}{commands}", self.text)
    }

    /// Returns the finding as sentences for a page, without the commands.
    pub fn sentences(&self) -> String {
        match self.members.as_slice() {
            [] => format!("{}.", capitalized(&self.text)),
            [member] => format!("Member {member}: {}.", self.text),
            members => format!("Members {} each report: {}.", members.join(", "), self.text),
        }
    }
}

fn capitalized(text: &str) -> String {
    let mut text = text.to_owned();
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text
}
