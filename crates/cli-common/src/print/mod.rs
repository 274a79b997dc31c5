//! Prints replies in the five output formats.
//!
//! This file decides which formats a reply supports. The submodules only render them.

mod fields;
pub mod json;
pub mod simple;
pub mod table;
#[cfg(test)]
mod tests;

use std::io::ErrorKind;
use std::time::Duration;

use quorate_proto::descriptor::{Described, MessageDescriptor};
use quorate_proto::etcdserverpb as pb;

use super::watch_reply::WatchReply;

use super::failure::{self, Failure};
use crate::output;
use crate::release::Release;

/// The value of `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Simple,
    Json,
    Fields,
    Table,
    Protobuf,
}

impl Format {
    /// Each form by its name in the flag.
    const NAMES: [(&str, Self); 5] = [
        ("simple", Self::Simple),
        ("json", Self::Json),
        ("fields", Self::Fields),
        ("table", Self::Table),
        ("protobuf", Self::Protobuf),
    ];

    /// Reads the flag's value.
    ///
    /// # Errors
    /// A form that does not exist.
    pub fn read(text: &str) -> Result<Self, Failure> {
        let known = Self::NAMES.iter().find(|(name, _)| *name == text);
        known.map(|(_, format)| *format).ok_or_else(|| Failure::new(failure::FEATURE, "unsupported output format"))
    }

    fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(_, format)| *format == self).map_or("", |(name, _)| name)
    }
}

/// The result of one endpoint's health check.
#[derive(Clone, Debug)]
pub struct EndpointHealth {
    pub endpoint: String,
    pub took: Duration,
    /// What is wrong with it; None for a healthy one.
    pub error: Option<String>,
}

/// A reply, with the parts of the request that are needed to print it.
#[derive(Clone, Copy, Debug)]
pub enum Printable<'reply> {
    Get(&'reply pb::RangeResponse),
    Put(&'reply pb::PutResponse),
    Delete(&'reply pb::DeleteRangeResponse),
    Txn(&'reply pb::TxnResponse),
    Watch(&'reply WatchReply),
    LeaseGrant(&'reply pb::LeaseGrantResponse),
    LeaseKeepAlive(&'reply pb::LeaseKeepAliveResponse),
    LeaseTimeToLive {
        with_keys: bool,
        reply: &'reply pb::LeaseTimeToLiveResponse,
    },
    LeaseList(&'reply pb::LeaseLeasesResponse),
    AlarmList(&'reply pb::AlarmResponse),
    MemberAdd {
        name: &'reply str,
        reply: &'reply pb::MemberAddResponse,
    },
    /// A reply with nothing but its header, and the line that the simple form shows for it.
    Done(Option<pb::ResponseHeader>, &'reply str),
    /// A reply that has neither fields nor a table: its type, its bytes, and the text that the simple form shows for
    /// it.
    WithText(&'static MessageDescriptor, &'reply [u8], &'reply str),
    /// A member that was "removed from", "updated in" or "promoted in" the cluster. The three replies have the fields
    /// of a list.
    MemberChanged(u64, &'reply str, &'reply pb::MemberListResponse),
    MemberList(&'reply pb::MemberListResponse),
    EndpointHealth(&'reply [EndpointHealth]),
    EndpointStatus(&'reply [(String, pb::StatusResponse)]),
    EndpointHashKv(&'reply [(String, pb::HashKvResponse)]),
    AuthStatus(&'reply pb::AuthStatusResponse),
    UserList(&'reply pb::AuthUserListResponse),
    RoleGet {
        role: &'reply str,
        reply: &'reply pb::AuthRoleGetResponse,
    },
    RoleList(&'reply pb::AuthRoleListResponse),
}

/// Shows replies.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    pub format: Format,
    /// Whether to print bytes and the IDs of members, leases and clusters in hexadecimal, if the format supports that.
    pub hex: bool,
    /// In the simple form, values without their keys.
    pub values_only: bool,
    /// The release of etcdctl whose output is printed.
    pub release: Release,
}

impl Printer {
    /// Writes a reply to the standard output.
    ///
    /// # Errors
    /// The reply has no such form, or the output is closed.
    pub fn print(&self, reply: Printable<'_>) -> Result<(), Failure> {
        self.print_to(reply, write_out)
    }

    fn print_to(
        &self,
        reply: Printable<'_>,
        mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        match (self.format, reply) {
            (Format::Simple, Printable::Get(reply)) => simple::write_range(reply, self, write),
            _ => write(&self.render(reply)?),
        }
    }

    /// [`Printer::print`] for a reply whose simple form is `text`.
    pub fn print_with_text<M: Described>(&self, reply: &M, text: &str) -> Result<(), Failure> {
        self.print(Printable::WithText(M::DESCRIPTOR, &reply.encode_to_vec(), text))
    }

    /// The bytes that [`Printer::print`] writes.
    ///
    /// # Errors
    /// The reply has no such form.
    pub fn render(&self, reply: Printable<'_>) -> Result<Vec<u8>, Failure> {
        let rendered = match self.format {
            Format::Simple => Some(simple::render(reply, self)),
            Format::Json => Some(json::render(reply, self.hex, self.release).into_bytes()),
            Format::Fields => fields::render(reply, self.hex, self.release).map(String::into_bytes),
            Format::Table => table::cells(reply, self.release)
                .map(|(heading, rows)| table::draw(&heading, &rows, self.release).into_bytes()),
            Format::Protobuf => message(reply).map(|(_, bytes)| bytes),
        };
        rendered.ok_or_else(|| {
            Failure::new(failure::FEATURE, format!("{} not supported as output format", self.format.name()))
        })
    }
}

/// Writes to the standard output.
///
/// # Errors
/// The write fails. A closed pipe gives a failure without a message.
pub fn write_out(bytes: &[u8]) -> Result<(), Failure> {
    output::write(bytes).map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => Failure::new(output::READER_GONE, ""),
        _ => Failure::failed(output::write_error_text(&error)),
    })
}

/// Returns the reply's protobuf encoding with its descriptor. For the replies about leases, etcdctl uses only the header.
fn message(reply: Printable<'_>) -> Option<(&'static MessageDescriptor, Vec<u8>)> {
    fn of<M: Described>(message: &M) -> (&'static MessageDescriptor, Vec<u8>) {
        (M::DESCRIPTOR, message.encode_to_vec())
    }
    Some(match reply {
        Printable::Get(reply) => of(reply),
        Printable::Put(reply) => of(reply),
        Printable::Delete(reply) => of(reply),
        Printable::Txn(reply) => of(reply),
        Printable::Watch(reply) => {
            // As in etcd's client, a watch that was refused has an empty header.
            let (header, events) = (Some(reply.header.unwrap_or_default()), reply.events.clone());
            let (canceled, compact_revision) = (reply.ended.is_some(), reply.compact_revision);
            of(&pb::WatchResponse { header, events, canceled, compact_revision, ..Default::default() })
        }
        Printable::LeaseGrant(reply) => of(&reply.header.unwrap_or_default()),
        Printable::LeaseKeepAlive(reply) => of(&reply.header.unwrap_or_default()),
        Printable::LeaseTimeToLive { reply, .. } => of(&reply.header.unwrap_or_default()),
        Printable::LeaseList(reply) => of(&reply.header.unwrap_or_default()),
        // All such replies have the same bytes.
        Printable::Done(header, _) => of(&pb::LeaseRevokeResponse { header }),
        Printable::AlarmList(reply) => of(reply),
        Printable::MemberAdd { reply, .. } => of(reply),
        Printable::MemberChanged(.., reply) | Printable::MemberList(reply) => of(reply),
        Printable::WithText(kind, bytes, _) => (kind, bytes.to_vec()),
        Printable::EndpointHealth(_) | Printable::EndpointStatus(_) | Printable::EndpointHashKv(_) => return None,
        Printable::AuthStatus(reply) => of(reply),
        Printable::UserList(reply) => of(reply),
        Printable::RoleGet { reply, .. } => of(reply),
        Printable::RoleList(reply) => of(reply),
    })
}
