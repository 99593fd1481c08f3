//! Finds the inode of a TCP socket on the loopback interface.

use std::io;
use std::net::Ipv4Addr;

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

/// The length of `nlmsghdr` and `inet_diag_req_v2`. The manual page sock_diag(7) describes both.
const REQUEST_LEN: u32 = 72;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const IPPROTO_TCP: u8 = 6;
/// The place of `idiag_inode` in the response.
const INODE_AT: usize = 84;

/// The inode of the socket that connects the port `from` to the port `to`, or 0 if that socket is closed. Sockets share
/// a local port if their remote ports differ.
///
/// For its table in `/proc`, the kernel walks through all sockets. That needs most of the CPU when members dial all the
/// time. So the table is read only if the kernel does not answer the question for one socket.
pub fn inode(from: u16, to: u16) -> Option<u32> {
    ask_kernel(from, to).ok().flatten().or_else(|| read_table(from, to))
}

fn ask_kernel(from: u16, to: u16) -> io::Result<Option<u32>> {
    let socket = socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )?;
    send(&socket, &request(from, to), SendFlags::empty())?;
    let mut response = [0; 1024];
    recv(&socket, &mut response, RecvFlags::empty())?;
    let has_found = response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
    let inode = response[INODE_AT..].first_chunk().expect("the buffer is longer");
    Ok(has_found.then_some(u32::from_ne_bytes(*inode)))
}

fn request(from: u16, to: u16) -> Vec<u8> {
    let mut loopback = [0; 16];
    loopback[..4].copy_from_slice(&Ipv4Addr::LOCALHOST.octets());
    let no_sequence_or_sender = [0; 8];
    let all_states = [0xff; 4];
    let any_interface = [0; 4];
    let no_cookie = [0xff; 8];
    let fields: [&[u8]; _] = [
        &REQUEST_LEN.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &no_sequence_or_sender,
        &[AF_INET, IPPROTO_TCP, 0, 0],
        &all_states,
        &from.to_be_bytes(),
        &to.to_be_bytes(),
        &loopback,
        &loopback,
        &any_interface,
        &no_cookie,
    ];
    fields.concat()
}

fn read_table(from: u16, to: u16) -> Option<u32> {
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    let ends = format!(":{from:04X} 0100007F:{to:04X} ");
    let line = table.lines().find(|line| line.contains(&ends))?;
    line.split_whitespace().nth(9)?.parse().ok()
}
