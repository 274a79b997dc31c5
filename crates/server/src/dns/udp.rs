//! DNS over UDP.
//!
//! A client accepts a response only from the address that it asked. A socket on all addresses would send from the one that the route
//! prefers, so each response names the address at which its query arrived (`IP_PKTINFO`).

use super::DnsState;
use nix::sys::socket::sockopt::{Ipv4PacketInfo, Ipv6RecvPacketInfo};
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt};
use quorate_dns::{QUERY_BYTES_MAX, Transport};
use socket2::{Domain, Socket, Type};
use std::io::{self, IoSlice, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Instant;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::Semaphore;

/// The buffer size for the control message with a datagram's destination address.
const CONTROL_BYTES: usize = 128;
/// The most queries that wait for the confirmation of a denial. Each takes less than 3 KiB. Further ones get SERVFAIL.
const WAITING_MAX: usize = 2_048;

/// The metadata of a received datagram.
struct Datagram {
    length: usize,
    client: Option<SockaddrStorage>,
    /// The address to which the client sent it.
    destination: Option<ControlMessageOwned>,
}

pub(super) fn bind(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    if address.is_ipv6() {
        // The wildcard takes both families, as it does for TCP.
        socket.set_only_v6(!address.ip().is_unspecified())?;
        setsockopt(&socket, Ipv6RecvPacketInfo, &true)?;
    } else {
        setsockopt(&socket, Ipv4PacketInfo, &true)?;
    }

    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Answers queries until the process ends. The kernel drops queries when its buffer is full.
pub(super) async fn serve(socket: UdpSocket, state: Arc<DnsState>) {
    let (socket, places) = (Arc::new(socket), Arc::new(Semaphore::new(WAITING_MAX)));
    // The additional byte shows that a query is too long.
    let mut query = [0; QUERY_BYTES_MAX + 1];
    loop {
        let received = socket.async_io(Interest::READABLE, || receive(&socket, &mut query)).await;
        if let Ok(datagram) = received
            && let Some(response) = state.respond(&query[..datagram.length], Transport::Udp)
        {
            let query = &query[..datagram.length];
            if !response.is_denial {
                send(&socket, &response.bytes, datagram);
            } else if let Ok(place) = places.clone().try_acquire_owned() {
                let (socket, state, query, arrived) = (socket.clone(), state.clone(), query.to_vec(), Instant::now());
                tokio::spawn(async move {
                    if let Some(response) = state.respond_confirmed(&query, Transport::Udp, arrived).await {
                        send(&socket, &response, datagram);
                    }
                    drop(place);
                });
            } else if let Some(failure) = state.zone.lock().respond(query, Transport::Udp, false) {
                send(&socket, &failure.bytes, datagram);
            }
        }

        // Under overload, this task must still yield to the TCP connections and to the updates of the zone.
        tokio::task::consume_budget().await;
    }
}

fn receive(socket: &UdpSocket, query: &mut [u8]) -> io::Result<Datagram> {
    let mut control = [0; CONTROL_BYTES];
    let mut buffers = [IoSliceMut::new(query)];
    let message = recvmsg(socket.as_raw_fd(), &mut buffers, Some(&mut control), MsgFlags::empty())?;
    Ok(Datagram { length: message.bytes, client: message.address, destination: message.cmsgs()?.next() })
}

fn send(socket: &UdpSocket, response: &[u8], Datagram { client, mut destination, .. }: Datagram) {
    // The route chooses the interface, since it may differ from the one at which the query arrived.
    let source = match &mut destination {
        Some(ControlMessageOwned::Ipv4PacketInfo(info)) => {
            info.ipi_ifindex = 0;
            Some(ControlMessage::Ipv4PacketInfo(info))
        }
        Some(ControlMessageOwned::Ipv6PacketInfo(info)) => {
            info.ipi6_ifindex = 0;
            Some(ControlMessage::Ipv6PacketInfo(info))
        }
        _ => None,
    };

    // A response that cannot be sent is lost like any datagram, and the client asks again.
    let _ =
        sendmsg(socket.as_raw_fd(), &[IoSlice::new(response)], source.as_slice(), MsgFlags::empty(), client.as_ref());
}
