//! The entry point, which chooses the tool: `quorate server`, `ctl`, `utl`, `bench` and the others. Called as `etcd`,
//! `etcdctl` or `etcdutl`, it behaves as those do, so three symbolic links make a drop-in replacement.

mod completion;
mod help;
mod huge_pages;
mod pid1;
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
mod static_resolver;

use quorate_cli_common::{Called, Page};
use quorate_profile::heap::Sampled;
use quorate_server::entry;
use std::path::Path;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: Sampled<mimalloc::MiMalloc> = Sampled(mimalloc::MiMalloc);

fn main() -> ExitCode {
    pid1::exit_on_signals();
    let report = std::panic::take_hook();
    quorate_net::thread::abort_on_panic(move |panic| {
        quorate_cli_common::output::exit_if_print_failed(panic);
        report(panic);
    });
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    static_resolver::use_built_in_sources();

    // Keys and values may hold any bytes, so `argument` encodes those that are not UTF-8 without loss.
    let mut arguments = std::env::args_os().map(|argument| quorate_cli_common::argument(&argument));
    let program = arguments.next().unwrap_or_default();
    let mut arguments: Vec<String> = arguments.collect();
    let name = program.rsplit('/').next().unwrap_or_default();

    // The tools start other programs, which would inherit that the allocator has turned huge pages off.
    let names_server = |command: &String| matches!(command.as_str(), "server" | "gateway" | "grpc-proxy");
    if name != "etcd" && !arguments.first().is_some_and(names_server) {
        huge_pages::restore();
    }

    let code = match name {
        "etcd" => serve(&arguments, entry::Called::AsEtcd),
        "etcdctl" if std::env::var_os("ETCDCTL_API").is_some_and(|api| api == "2") => {
            quorate_cli_ctl_v2::main(&arguments, Called::AsEtcd)
        }
        "etcdctl" => quorate_cli_ctl::main(arguments, Called::AsEtcd),
        quorate_cli_common::guard::NAME => quorate_cli_common::guard::main(),
        quorate_cli_ctl::TEMPLATE_WORKER => quorate_cli_ctl::template_worker(),
        // etcdutl 3.5 has taken this command over from the v2 tool.
        "etcdutl" if arguments.first().is_some_and(|command| command == "backup") => {
            quorate_cli_ctl_v2::main(&arguments, Called::AsEtcd)
        }
        "etcdutl" => quorate_cli_utl::main(arguments, Called::AsEtcd),
        _ => {
            let command = if arguments.is_empty() { String::new() } else { arguments.remove(0) };
            run(&command, arguments)
        }
    };
    ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX))
}

/// Runs the proxy that the first argument names, or else a member, as `etcd` does.
fn serve(arguments: &[String], called: entry::Called) -> i32 {
    let name = if matches!(called, entry::Called::AsEtcd) { "etcd" } else { "quorate" };
    quorate_proxy::main(name, arguments).unwrap_or_else(|| entry::main(arguments, called))
}

/// Answers a shell that completes the words of `quorate`.
fn complete(request: &str, mut words: Vec<String>) -> i32 {
    let (typed, before) = words.split_last().map_or(("", &[][..]), |(typed, before)| (typed.as_str(), before));
    // Some shells cannot pass an empty word.
    let typed = if typed == "\"\"" { "" } else { typed };
    if let Some(completions) = completion::complete(before, typed) {
        print!("{}", completions.render(request, typed));
        return 0;
    }

    let tool = std::mem::replace(&mut words[0], request.to_owned());
    run(&tool, words)
}

/// Returns whether `--v2` or `ETCDCTL_API=2` selects the v2 API, and removes the flag from `arguments`.
fn take_v2_flag(arguments: &mut Vec<String>) -> bool {
    let flags = arguments.iter().take_while(|argument| *argument != "--");
    let index = flags.into_iter().position(|argument| argument == "--v2" || argument == "--v2=true");
    index.map(|index| arguments.remove(index)).is_some()
        || std::env::var_os("ETCDCTL_API").is_some_and(|api| api == "2")
}

/// How this program was called.
fn called_as() -> String {
    std::env::args_os().next().map(|word| quorate_cli_common::argument(&word)).unwrap_or_default()
}

fn write_manual(arguments: &[String]) -> i32 {
    const USAGE: &str = "quorate man DIRECTORY writes the manual's pages, for example to /usr/local/share/man/man1";
    let directory = match arguments {
        [word] if matches!(word.as_str(), "--help" | "-h") => {
            println!("{USAGE}");
            return 0;
        }
        [directory] if !directory.starts_with('-') => directory,
        _ => {
            eprintln!("{USAGE}");
            return 2;
        }
    };
    let mut pages = [
        quorate_cli_ctl::manual_pages(),
        quorate_cli_utl::manual_pages(),
        quorate_cli_utl::backup_manual_pages(),
        quorate_cli_deploy::manual_pages(),
    ]
    .concat();
    pages.push(Page::of_text("quorate", "a replicated key-value and coordination store", &help::text()));
    pages.push(Page::of_flags("quorate server", "Runs a member of a cluster", entry::flags()));
    pages.push(Page::of_text(
        "quorate recover",
        "Does disaster recovery and point-in-time recovery of a cluster",
        quorate_recovery_command::HELP,
    ));
    match quorate_cli_common::write_manual(Path::new(directory), &pages) {
        Ok(()) => {
            println!("{} manual pages written to {directory}", pages.len());
            0
        }
        Err(reason) => {
            eprintln!("quorate man: {reason}");
            1
        }
    }
}

fn run(command: &str, mut arguments: Vec<String>) -> i32 {
    match command {
        "server" => serve(&arguments, entry::Called::AsQuorate),
        "ctl" if take_v2_flag(&mut arguments) => quorate_cli_ctl_v2::main(&arguments, Called::AsQuorate),
        "ctl" => quorate_cli_ctl::main(arguments, Called::AsQuorate),
        "utl" => quorate_cli_utl::main(arguments, Called::AsQuorate),
        "backup" => quorate_cli_utl::backup_main(arguments),
        "init" => quorate_cli_deploy::init_main(&arguments),
        "cert" => quorate_cli_deploy::cert_main(&arguments),
        "deploy" => quorate_cli_deploy::deploy_main(&arguments),
        "adopt" => quorate_cli_deploy::adopt_main(&arguments),
        "retire" => quorate_cli_deploy::retire_main(&arguments),
        "recover" => quorate_recovery_command::main(&arguments),
        "bench" => quorate_cli_bench::main(arguments),
        "demo" => quorate_cli_common::demo::main(&called_as(), &arguments),
        "gateway" | "grpc-proxy" => {
            arguments.insert(0, command.to_owned());
            serve(&arguments, entry::Called::AsQuorate)
        }
        "man" => write_manual(&arguments),
        quorate_cli_common::COMPLETE_COMMAND | quorate_cli_common::COMPLETE_NO_DESCRIPTIONS_COMMAND => {
            complete(command, arguments)
        }
        "--version" | "-V" | "version" => {
            println!("{}", entry::version_text());
            0
        }
        "--help" | "-h" | "help" => {
            print!("{}", help::text());
            0
        }
        "" => {
            eprint!("{}", help::text());
            2
        }
        unknown => {
            quorate_cli_common::eprint!("{}", help::unknown_command(unknown));
            2
        }
    }
}
