//! The server as a program: from the arguments to the exit code.

use crate::boot::{self, Greeting};
use quorate_daemon::{raise_open_files, reason};
use quorate_go_compat::secrets::redact;
use quorate_net::version;
use quorate_server_config::{Config, ConfigError, Parsed};
use quorate_telemetry::logging::{self, FATAL, LogFormat};
use std::io::{IsTerminal, Write};

/// This flag is not a setting: it has no variable and no key in the file, and it also applies with `--config-file`.
const CHECK_FLAG: &str = "check-config";
const CHECK_HELP: &str =
    "Checks the settings and the files that they name, and exits. The member may be running meanwhile.";

/// The name under which the server was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Called {
    /// As `etcd`: nothing but etcd's own output is allowed.
    AsEtcd,
    /// As `quorate server`.
    AsQuorate,
}

/// Runs the server until it stops, and returns the exit code. `arguments` excludes the program's name.
pub fn main(arguments: &[String], called: Called) -> i32 {
    let is_check_flag = |word: &String| word.strip_prefix("--") == Some(CHECK_FLAG);
    let (checks, arguments): (Vec<String>, Vec<String>) = arguments.iter().cloned().partition(is_check_flag);

    let mut config = match quorate_server_config::parse(&arguments, &quorate_server_config::environment()) {
        Ok(Parsed::Run(config)) if !checks.is_empty() => return check(Ok(*config)),
        Err(ConfigError::Settings(message)) if !checks.is_empty() => return check(Err(message)),
        Ok(Parsed::Run(config)) => *config,
        Ok(Parsed::Help) => {
            match called {
                Called::AsEtcd => {
                    // As in etcd, the usage goes to stderr and the flags go to stdout.
                    eprint!("{}", quorate_server_config::usage_text());
                    print!("{}", quorate_server_config::flags_text());
                }
                // Everything goes to stdout, so that a pager shows it all.
                Called::AsQuorate => {
                    print!("{}{}", quorate_server_config::OWN_USAGE, quorate_server_config::own_flags_text())
                }
            }
            return 0;
        }
        Ok(Parsed::Version) => {
            match called {
                Called::AsEtcd => println!("{}", etcd_version_text()),
                Called::AsQuorate => println!("{}", version_text()),
            }
            return 0;
        }
        Err(ConfigError::Usage { message, flag }) => {
            let message = redact(&message);
            match (called, flag) {
                (Called::AsQuorate, Some(flag)) => {
                    eprintln!("{message}\n{}", quorate_server_config::expectation_text(flag))
                }
                (Called::AsQuorate, None) => eprintln!("{message}\nRun 'quorate server --help' for usage."),
                (Called::AsEtcd, _) => eprint!("{message}\n{}", quorate_server_config::usage_text()),
            }
            return 2;
        }
        // The log settings are unknown too, so the error is logged with the defaults.
        Err(ConfigError::Settings(message)) => return report_invalid(&message),
    };

    if called == Called::AsQuorate && config.log.is_default && std::io::stderr().is_terminal() {
        // On a terminal, `Greeting` reports a successful start in a few lines, so only warnings are logged.
        config.log.format = LogFormat::Console;
        "warn".clone_into(&mut config.log.level);
    }

    let rotation = config.operations.log_rotation;
    if let Err(message) = logging::start(&config.log.level, config.log.format, &config.log.outputs, rotation) {
        // The configured log cannot be opened, so the error goes to the default output.
        return report_invalid(&message);
    }
    raise_open_files();
    boot::run(config, if called == Called::AsQuorate { Greeting::OnTerminal } else { Greeting::Silent })
}

/// Prints the result of `--check-config`, and returns the exit code.
fn check(config: Result<Config, String>) -> i32 {
    let quota_bytes = config.as_ref().map_or(0, |config| config.limits.quota_bytes);
    match config.and_then(|config| boot::check(config).map_err(|error| reason(&error))) {
        Ok(warnings) => {
            for warning in warnings {
                eprintln!("Warning: {}", redact(&warning));
            }
            println!("The configuration is valid.");
            if quota_bytes > 0 {
                // `quorate deploy` compares this number with the size of the data.
                println!("The quota is {quota_bytes} bytes.");
            }
            0
        }
        Err(message) => {
            eprintln!("Error: {}", redact(&message));
            1
        }
    }
}

/// Logs why the settings are invalid, with the default log settings. Returns the exit code.
fn report_invalid(reason: &str) -> i32 {
    if logging::start_default("info").is_err() {
        // A log that goes to a file needs a thread, which the system may refuse.
        let _ = writeln!(std::io::stderr(), "cannot start: {}", redact(reason));
    }
    tracing::error!(target: FATAL, error = reason, "failed to verify flags");
    1
}

/// Returns the shell completions for `quorate server` with their explanations, and whether file names are also valid.
pub fn completions(before: &[String], typed: &str) -> (Vec<(String, &'static str)>, bool) {
    // This flag is not in the table, because the file cannot set it.
    const CONFIG_FILE: &str = "--config-file";
    if typed.split_once('=').map(|(flag, _)| flag).or(before.last().map(String::as_str)) == Some(CONFIG_FILE) {
        return (Vec::new(), true);
    }

    let flag_of =
        |word: &str| quorate_server_config::FLAGS.iter().find(|flag| word.strip_prefix("--") == Some(flag.name));
    let flag_for_value = match typed.split_once('=') {
        Some((flag, _)) => flag_of(flag),
        None => {
            before.last().and_then(|word| flag_of(word)).filter(|flag| flag.kind != quorate_server_config::Kind::Bool)
        }
    };
    match flag_for_value.map(|flag| flag.kind) {
        Some(quorate_server_config::Kind::Choice(choices)) => {
            (choices.iter().map(|choice| ((*choice).to_owned(), "")).collect(), false)
        }
        Some(kind) => (Vec::new(), kind == quorate_server_config::Kind::Text),
        None => {
            let flags = flags().map(|(name, _, help)| (format!("--{name}"), help));
            (flags.chain([(CONFIG_FILE.to_owned(), "Reads the flags from a YAML file.")]).collect(), false)
        }
    }
}

/// Returns the name, default and help of every flag of the server.
pub fn flags() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    let settings = quorate_server_config::FLAGS
        .iter()
        .map(|flag| (flag.name, flag.default, quorate_server_config::own_flag_help(flag)));
    settings.chain([(CHECK_FLAG, "false", CHECK_HELP)])
}

/// What `quorate --version` prints.
pub fn version_text() -> String {
    format!("quorate {} (etcd API {})", version::QUORATE, version::ETCD)
}

/// What `etcd --version` prints: etcd's own lines, since tools read them.
pub fn etcd_version_text() -> String {
    format!(
        "etcd Version: {}\nGit SHA: Not provided (use ./build instead of go build)\nGo Version: go1.26.12\nGo OS/Arch: \
         {}/{}",
        version::ETCD,
        std::env::consts::OS,
        match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        }
    )
}
