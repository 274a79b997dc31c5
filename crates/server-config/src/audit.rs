//! The flags of the audit log.

use super::flag_values::FlagValues;
use quorate_go_compat::{io_text, user_file, word};
use quorate_telemetry::audit::{AuditSettings, Rules};
use quorate_telemetry::logging::LogRotation;

/// Returns `None` if there is no audit log.
pub(super) fn resolve(flags: &FlagValues<'_>) -> Result<Option<AuditSettings>, String> {
    let (path, rules_path) = (flags.text("quorate-audit-log"), flags.text("quorate-audit-rules"));
    let refuses_writes = flags.text("quorate-audit-on-full") == "refuse";
    if path.is_empty() {
        let text = "--quorate-audit-rules needs --quorate-audit-log";
        return if rules_path.is_empty() { Ok(None) } else { Err(text.to_owned()) };
    }

    let read = || user_file::read(word::os_string(rules_path)).map_err(|error| io_text::reason(&error));
    let rules = if rules_path.is_empty() { Ok(Rules::default()) } else { read().and_then(|text| Rules::parse(&text)) };
    let rules = rules.map_err(|reason| format!("--quorate-audit-rules={rules_path}: {reason}"))?;

    let megabytes = flags.unsigned("quorate-audit-max-megabytes");
    let rotation = LogRotation {
        bytes_max: if megabytes == 0 { u64::MAX } else { megabytes.saturating_mul(1 << 20) },
        files_max: usize::try_from(flags.unsigned("quorate-audit-max-files")).unwrap_or(usize::MAX),
        days_max: 0,
        compress: false,
    };
    Ok(Some(AuditSettings { path: word::os_string(path).into(), rules, rotation, refuses_writes }))
}
