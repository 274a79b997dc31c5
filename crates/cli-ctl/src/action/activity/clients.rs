//! `clients` lists the connections of all members, `clients ID` shows one, and `clients kill` closes some of them.

use quorate_go_compat::{count, counted, escape, size_text, word};
use quorate_proto::quoratepb::limit::{Kind, Scope};
use quorate_proto::quoratepb::{
    ActivityRequest, ActivityResponse, Connection, Counts, KillRequest, Limit, LimitRequest,
};
use serde_json::{Value, json};

use super::broadcast::Broadcaster;
use super::connection::Details;
use super::{OutputFormat, age_text, columns, connect, explain_unknown_method, limit, rows_max, time_text};
use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;

/// A lag of fewer revisions is normal for a watcher of busy keys.
const NOTABLE_LAG_MIN: u64 = 100;

/// A connection with the reply of its member.
struct Row<'a> {
    member: &'a ActivityResponse,
    connection: &'a Connection,
}

/// `clients`
pub(crate) async fn clients(mut invocation: Invocation) -> Result<(), Failure> {
    match invocation.words() {
        [] if invocation.values.is_given("for") => {
            return Err(Failure::arguments("--for is only valid with `clients kill`"));
        }
        [] => {}
        [id] if id != "kill" && !invocation.values.is_given("for") => {
            return show_connection(id.clone(), invocation).await;
        }
        [kill, target] if kill == "kill" => return kill_clients(target.clone(), invocation).await,
        _ => {
            return Err(Failure::arguments(
                "clients takes no arguments, a connection ID, or kill and one of ID, user:NAME and address:IP",
            ));
        }
    }

    let (client, format) = connect(&mut invocation).await?;
    let responses =
        Broadcaster::new(client).broadcast(ActivityRequest { clients: u32::MAX, ..ActivityRequest::default() }).await?;
    let rows = responses
        .replies
        .iter()
        .flat_map(|member| member.clients.iter().map(move |connection| Row { member, connection }));
    let (mut open, mut closed): (Vec<Row<'_>>, Vec<Row<'_>>) = rows.partition(|row| row.connection.closed_unix_s == 0);

    let weight = |row: &Row<'_>| (row.rates().calls, row.connection.unread_bytes, row.connection.watchers);
    open.sort_by_key(|row| std::cmp::Reverse(weight(row)));
    closed.sort_by_key(|row| std::cmp::Reverse(row.connection.closed_unix_s));
    let lagging = open.iter().map(|row| row.connection).max_by_key(|connection| connection.watcher_lag);
    let lagging = lagging.filter(|connection| connection.watcher_lag >= NOTABLE_LAG_MIN);
    open.truncate(rows_max(&invocation, format));
    closed.truncate(rows_max(&invocation, format).div_ceil(4));

    let open_count: u64 = responses.replies.iter().map(|member| member.open_connections).sum();
    let as_json = |rows: &[Row<'_>]| rows.iter().map(Row::json).collect::<Value>();
    format.print(
        || text(&open, open_count, lagging, &closed),
        || json!({ "open_count": open_count, "open": as_json(&open), "closed": as_json(&closed), "missing": responses.missing }),
    )?;
    responses.ensure_complete()
}

async fn show_connection(id: String, mut invocation: Invocation) -> Result<(), Failure> {
    let Ok(connection @ 1..) = u64::from_str_radix(&id, 16) else {
        return Err(Failure::arguments(format!("{id:?} is not a connection ID; `clients` lists them")));
    };
    let (client, format) = connect(&mut invocation).await?;
    let responses =
        Broadcaster::new(client).broadcast(ActivityRequest { connection, ..ActivityRequest::default() }).await?;

    // A member keeps the leases of a connection for longer than the closed connection itself.
    let found = responses.replies.iter().find(|member| !member.clients.is_empty() || !member.leases.is_empty());
    let Some(member) = found else {
        let mut lines = vec![format!("no member reports the connection {connection:x}")];
        lines.extend(responses.missing.clone());
        return Err(Failure::failed(lines.join("\n")));
    };

    let rows = member.clients.iter().map(|connection| Row { member, connection });
    let (open, closed): (Vec<Row<'_>>, Vec<Row<'_>>) = rows.partition(|row| row.connection.closed_unix_s == 0);
    let details = Details::new(member, rows_max(&invocation, format));
    format.print(
        || match open.is_empty() {
            true => closed_text(&closed) + &details.text(),
            false => text(&open, 0, None, &[]) + &details.text(),
        },
        || details.json(open.iter().chain(&closed).next().map(Row::json)),
    )
}

fn text(open: &[Row<'_>], open_count: u64, lagging: Option<&Connection>, closed: &[Row<'_>]) -> String {
    let titles = [
        "ID",
        "MEMBER",
        "ADDRESS",
        "USER",
        ">CALLS/S",
        ">IN/S",
        ">OUT/S",
        ">WATCHERS",
        ">LEASES",
        ">UNREAD",
        ">LAG",
        ">AGE",
        "LIBRARY",
    ];
    let mut text = columns::draw(&titles, open.iter().map(Row::open_cells));
    if (open.len() as u64) < open_count {
        text += &format!("These are the busiest {} of {}.\n", open.len(), counted(open_count, "open connection"));
    }
    if let Some(Connection { id, watcher_lag, .. }) = lagging {
        text += &format!("A watcher is {} behind. `clients {id:x}` shows it.\n", counted(*watcher_lag, "revision"));
    }

    if !closed.is_empty() {
        text += &format!("\n{}", closed_text(closed));
    }
    text
}

fn closed_text(closed: &[Row<'_>]) -> String {
    let titles = ["CLOSED", "MEMBER", "ADDRESS", "USER", ">CALLS", ">IN", ">OUT", ">LASTED", "LIBRARY", "REASON"];
    if closed.is_empty() {
        "The connection is closed.\n".to_owned()
    } else {
        columns::draw(&titles, closed.iter().map(Row::closed_cells))
    }
}

impl Row<'_> {
    /// Returns the counts per second. A new connection's first calls count for a whole second.
    fn rates(&self) -> Counts {
        let Counts { calls, bytes_in, bytes_out, work } = self.connection.recent.unwrap_or_default();
        let rate = |count: u64| (count as f64 * 1_000.0 / self.connection.recent_ms.max(1_000) as f64).round() as u64;
        Counts { calls: rate(calls), bytes_in: rate(bytes_in), bytes_out: rate(bytes_out), work: rate(work) }
    }

    /// Returns the member, the address, the user and the library.
    fn names(&self) -> [String; 4] {
        let Connection { address, user, library, .. } = self.connection;
        [&self.member.member_name, address, user, library].map(|name| escape(name.as_bytes()))
    }

    fn open_cells(&self) -> Vec<String> {
        let ([member, address, user, library], rates, it) = (self.names(), self.rates(), self.connection);
        let traffic = [count(rates.calls), size_text(rates.bytes_in), size_text(rates.bytes_out)];
        let lag = count(it.watcher_lag);
        let held = [count(it.watchers), count(it.leases), size_text(it.unread_bytes), lag];
        let age = age_text(self.member.unix_s - it.opened_unix_s);
        [&[format!("{:x}", it.id), member, address, user][..], &traffic, &held, &[age, library]].concat()
    }

    fn closed_cells(&self) -> Vec<String> {
        let ([member, address, user, library], it) = (self.names(), self.connection);
        let total = it.total.unwrap_or_default();
        let traffic = [count(total.calls), size_text(total.bytes_in), size_text(total.bytes_out)];
        let end = [age_text(it.closed_unix_s - it.opened_unix_s), library, escape(it.close_reason.as_bytes())];
        [&[time_text(it.closed_unix_s), member, address, user][..], &traffic, &end].concat()
    }

    fn json(&self) -> Value {
        let ([member, address, user, library], it) = (self.names(), self.connection);
        let mut object = json!({
            "id": format!("{:x}", it.id), "member": member, "address": address, "user": user, "library": library,
            "opened": time_text(it.opened_unix_s), "total": counts_json(it.total.unwrap_or_default()),
        });

        let state = if it.closed_unix_s == 0 {
            json!({
                "per_second": counts_json(self.rates()), "watchers": it.watchers, "leases": it.leases,
                "unread_bytes": it.unread_bytes, "watcher_lag": it.watcher_lag,
            })
        } else {
            json!({ "closed": time_text(it.closed_unix_s), "reason": escape(it.close_reason.as_bytes()) })
        };
        state.as_object().into_iter().flatten().for_each(|(name, value)| object[name] = value.clone());
        object
    }
}

pub(super) fn counts_json(Counts { calls, bytes_in, bytes_out, work }: Counts) -> Value {
    json!({ "calls": calls, "bytes_in": bytes_in, "bytes_out": bytes_out, "work": work })
}

async fn kill_clients(target: String, mut invocation: Invocation) -> Result<(), Failure> {
    let request = match (target.split_once(':'), u64::from_str_radix(&target, 16)) {
        (Some(("user", user)), _) if !user.is_empty() && word::is_text(user) => {
            KillRequest { user: user.to_owned(), ..KillRequest::default() }
        }
        (Some(("address", ip)), _) if !ip.is_empty() => {
            KillRequest { address: ip.to_owned(), ..KillRequest::default() }
        }
        (None, Ok(id @ 1..)) => KillRequest { id, ..KillRequest::default() },
        _ => {
            return Err(Failure::arguments(format!("{target:?} is not a connection ID, user:NAME or address:IP")));
        }
    };
    let seconds = limit::seconds(&invocation)?;
    let (client, format) = connect(&mut invocation).await?;
    let mut broadcaster = Broadcaster::new(client);

    // If the user or address is known, it is blocked first, so that no client can reconnect between the two requests.
    let mut blocked = None;
    if seconds > 0 && request.id == 0 {
        blocked = Some(block(&mut broadcaster, &request.user, &request.address, seconds).await?);
    }
    let responses = broadcaster.broadcast(request.clone()).await?;
    let closed: u64 = responses.replies.iter().map(|reply| reply.closed).sum();

    let mut outcome = responses.ensure_complete();
    match responses.replies.iter().find(|reply| reply.closed > 0) {
        Some(reply) if seconds > 0 && request.id != 0 => {
            match block(&mut broadcaster, &reply.user, &reply.address, seconds).await {
                Ok(limit) => blocked = Some(limit),
                Err(failure) => outcome = Err(failure),
            }
        }
        None if blocked.is_none() => {
            outcome = outcome.and(Err(Failure::failed(format!("no open connection matches {target}"))))
        }
        _ => {}
    }

    print_kill(format, closed, blocked.as_ref(), seconds)?;
    outcome
}

/// Blocks the user if there is one, and otherwise the address.
async fn block(broadcaster: &mut Broadcaster, user: &str, address: &str, seconds: u64) -> Result<Limit, Failure> {
    let (scope, name) = if user.is_empty() { (Scope::Address, address) } else { (Scope::User, user) };
    let limit =
        Limit { scope: scope as i32, name: name.to_owned().into(), kind: Kind::Block as i32, ..Limit::default() };

    let reply = broadcaster
        .primary
        .call_with_timeout(LimitRequest { set: vec![limit], remove: Vec::new(), seconds })
        .await
        .map_err(explain_unknown_method)?;
    let block = reply.set.into_iter().find_map(|status| status.limit).unwrap_or_default();
    limit::warn_of_unknown_user(&mut broadcaster.primary, &block).await;
    Ok(block)
}

fn print_kill(format: OutputFormat, closed: u64, blocked: Option<&Limit>, seconds: u64) -> Result<(), Failure> {
    let text = || {
        let next = match blocked {
            Some(limit) => {
                format!(" {} is blocked until {}.", limit::target_text(limit), time_text(limit.until_unix_s))
            }
            None if closed > 0 && seconds == 0 => {
                " Clients reconnect immediately; use --for=TIME to block them.".to_owned()
            }
            None => String::new(),
        };
        format!("Closed {}.{next}\n", counted(closed, "connection"))
    };
    format.print(text, || json!({ "closed": closed, "blocked": blocked.map(limit::limit_json) }))
}
