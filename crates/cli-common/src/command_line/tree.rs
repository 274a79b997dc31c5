//! The tree of a tool's commands.
//!
//! `select` parses a command line against the tree, and `usage` prints help from it. Invariant: names are unique among
//! the children of one command, and only commands without children have an action.

use futures::future::LocalBoxFuture;
use quorate_go_compat::flags::{Flag, Hint};

/// The words of a command that only a running cluster can complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The first word is a key or a prefix.
    Key,
    /// The first word is the name or ID of a member.
    Member,
    /// The first word is the name or ID of a learner that may be promoted.
    Learner,
    /// The first word is the name or ID of a voting member.
    Voter,
    /// Every word is the name of a member.
    MemberNames,
}

/// A command, with what it needs to be found, explained and run. `Action` is what the tool runs for it.
pub struct Command<Action: 'static> {
    /// The words of the usage line, of which the first is the name.
    pub usage: &'static str,
    pub aliases: &'static [&'static str],
    /// The line of the parent's list of commands.
    pub short: &'static str,
    /// The opening text of the help, if `short` is not enough.
    pub long: &'static str,
    pub usage_examples: &'static str,
    /// Example lines for the help under Quorate's own name. `PROGRAM` stands for the command path.
    pub example: &'static str,
    /// Whether the usage line is complete without a mention of flags.
    pub usage_names_all: bool,
    /// The heading in the parent's list of commands; empty where the parent has one list only.
    pub group: &'static str,
    pub flags: &'static [Flag],
    /// The words that a shell may complete from the cluster.
    pub lookup: Option<Lookup>,
    /// What a shell may offer for the first word that `lookup` does not cover.
    pub words: Hint,
    /// Whether help under this program's own name points to the guide to recovery.
    pub shows_recovery_guide: bool,
    /// Flags that the command's children take too, and whether help shows them.
    pub inherited: &'static [Flag],
    pub shows_inherited: bool,
    pub children: &'static [Self],
    /// Whether etcd's tool lacks this command. It is then hidden when the program runs under etcd's name.
    pub is_quorate_only: bool,
    /// Whether an abbreviation that also fits an older sibling means that sibling.
    pub is_newer: bool,
    /// For the root command: whether etcd's tool answers `--help` with the usage alone.
    pub help_is_usage_only: bool,
    /// None for a command that only groups others.
    pub action: Option<Action>,
}

impl<Action> Command<Action> {
    /// A command that groups others.
    pub const fn parent(usage: &'static str, short: &'static str, children: &'static [Self]) -> Self {
        Self {
            usage,
            aliases: &[],
            short,
            long: "",
            usage_examples: "",
            example: "",
            usage_names_all: false,
            group: "",
            flags: &[],
            lookup: None,
            words: Hint::Anything,
            shows_recovery_guide: false,
            inherited: &[],
            shows_inherited: true,
            children,
            is_quorate_only: false,
            is_newer: false,
            help_is_usage_only: false,
            action: None,
        }
    }

    /// A command that does something.
    pub const fn leaf(usage: &'static str, short: &'static str, action: Action) -> Self
    where
        Action: Copy,
    {
        let mut leaf = Self::parent(usage, short, &[]);
        leaf.action = Some(action);
        leaf
    }

    /// The same command under a heading of its parent's list.
    pub const fn group(mut self, group: &'static str) -> Self {
        self.group = group;
        self
    }

    /// The same command with a longer text at the start of its help.
    pub const fn long(mut self, long: &'static str) -> Self {
        self.long = long;
        self
    }

    /// The same command with flags of its own.
    pub const fn flags(mut self, flags: &'static [Flag]) -> Self {
        self.flags = flags;
        self
    }

    /// The same command with an example for help.
    pub const fn example(mut self, example: &'static str) -> Self {
        self.example = example;
        self
    }

    /// The same command with words that a shell completes from the cluster.
    pub const fn completing(mut self, lookup: Lookup) -> Self {
        self.lookup = Some(lookup);
        self
    }

    /// The same command with a pointer to the guide to recovery in its help.
    pub const fn with_recovery_guide(mut self) -> Self {
        self.shows_recovery_guide = true;
        self
    }

    /// The same command with these commands below it.
    pub const fn children(mut self, children: &'static [Self]) -> Self {
        self.children = children;
        self
    }

    /// The same command, hidden where the tool is called by etcd's name.
    pub const fn quorate_only(mut self) -> Self {
        self.is_quorate_only = true;
        self
    }

    /// Marks the command as newer, so that an ambiguous abbreviation still means its older sibling.
    pub const fn newer(mut self) -> Self {
        self.is_newer = true;
        self
    }

    /// Returns the subcommand that has this word as its name or alias, or whose name is the only one that begins with
    /// it.
    pub fn find_child(&self, word: &str) -> Option<&'static Self> {
        let names = |child: &Self| std::iter::once(child.name()).chain(child.aliases.iter().copied());
        if let Some(child) = self.children.iter().find(|child| names(child).any(|name| name == word)) {
            return Some(child);
        }

        let matching = || self.children.iter().filter(|child| names(child).any(|name| name.starts_with(word)));
        let has_older = matching().any(|child| !child.is_newer);
        let mut candidates = matching().filter(|child| !(has_older && child.is_newer));
        candidates.next().filter(|_| candidates.next().is_none())
    }

    /// Returns whether a subcommand has exactly this word as its name or alias.
    pub fn has_child(&self, word: &str) -> bool {
        self.children.iter().any(|child| child.name() == word || child.aliases.contains(&word))
    }

    /// Returns the subcommand of this name, which must exist.
    pub fn child(&self, name: &str) -> &'static Self {
        self.children.iter().find(|child| child.name() == name).expect("the program names its own command")
    }

    /// The word it is called by.
    pub fn name(&self) -> &'static str {
        self.usage.split(' ').next().unwrap_or_default()
    }
}

/// An `async fn` as the action of a command. Each has a future of its own type, so a tree holds them behind this trait.
pub trait AsyncAction<Input, Error>: Sync {
    /// Calls the function.
    fn start(&self, input: Input) -> LocalBoxFuture<'_, Result<(), Error>>;
}

impl<Input: 'static, Error, Function> AsyncAction<Input, Error> for Function
where
    Function: AsyncFn(Input) -> Result<(), Error> + Sync,
{
    fn start(&self, input: Input) -> LocalBoxFuture<'_, Result<(), Error>> {
        Box::pin(self(input))
    }
}
