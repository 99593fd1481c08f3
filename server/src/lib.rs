#![doc = include_str!("../ARCHITECTURE.md")]

#[cfg(test)]
mod layers;

pub use {base, client, config, jobs, net, node, observe, process, proxy, raft, watch};
