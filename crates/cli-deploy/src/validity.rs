//! Decides when new certificates expire.
//!
//! A renewal that was forgotten must cost one member first, and not the quorum. So the members' certificates expire a month apart,
//! unless `--days` sets the date.

use super::certificate::DAY;
use super::directory::Directory;
use quorate_cli_common::failure::Failure;
use quorate_go_compat::flags::Values;
use std::time::SystemTime;

const DAYS_MAX: u32 = 3_650;
const STAGGER_DAYS: u32 = 30;
/// The members share so many dates. The last one stays below the 825 days beyond which Apple's systems reject a certificate.
const DATES_MAX: u32 = 12;

pub(crate) struct Validity {
    /// The expiry time of a user's certificate, and the earliest one of a member's.
    pub(crate) earliest: SystemTime,
    is_staggered: bool,
    /// The expiry times of the other members' certificates.
    taken: Vec<SystemTime>,
}

impl Validity {
    pub(crate) fn read(values: &Values) -> Result<Self, Failure> {
        let days = u32::try_from(values.int("days")).ok().filter(|days| (1..=DAYS_MAX).contains(days));
        let days = days.ok_or_else(|| Failure::arguments(format!("--days must be 1 to {DAYS_MAX}")))?;
        Ok(Self { earliest: SystemTime::now() + DAY * days, is_staggered: !values.is_given("days"), taken: Vec::new() })
    }

    /// Avoids the dates of the members in `directory` that keep their certificates. A damaged file must not prevent a renewal.
    pub(crate) fn avoid_members(&mut self, directory: &Directory, renewed: &[String]) -> anyhow::Result<()> {
        for name in directory.leaf_directories()?.iter().filter(|name| !renewed.contains(name)) {
            let certificates = directory.certificates(&format!("{name}/peer.crt"));
            self.taken.extend(certificates.ok().map(|found| found[0].not_after()));
        }
        Ok(())
    }

    /// Returns the expiry time for one more member: the first of the dates that the fewest other members are near.
    pub(crate) fn next_member(&mut self) -> SystemTime {
        let neighbors = |date: &SystemTime| {
            let near = *date - DAY * (STAGGER_DAYS / 2)..*date + DAY * (STAGGER_DAYS / 2);
            self.taken.iter().filter(|taken| near.contains(*taken)).count()
        };
        let dates = (0..DATES_MAX).map(|number| self.earliest + DAY * (STAGGER_DAYS * number));
        let date = dates.min_by_key(neighbors).filter(|_| self.is_staggered).unwrap_or(self.earliest);
        self.taken.push(date);
        date
    }
}
