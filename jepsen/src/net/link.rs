//! The faults of a link between two places in the network.

use std::time::Duration;

/// One direction between two environments. By default all packets arrive at once.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Link {
    /// Whether all packets are dropped.
    pub cut: bool,
    /// The delay of every packet.
    pub delay: Duration,
    /// The largest additional random delay, which keeps the order of packets.
    pub jitter: Duration,
    /// The share of packets that are lost.
    pub loss: f64,
    /// The share of packets that arrive twice.
    pub duplicate: f64,
    /// The share of packets that later packets can overtake.
    pub reorder: f64,
}

impl Link {
    /// A link that drops all packets.
    pub const CUT: Link = Link {
        cut: true,
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
        loss: 0.0,
        duplicate: 0.0,
        reorder: 0.0,
    };

    /// A link that only delays packets.
    pub fn delayed(delay: Duration) -> Link {
        Link { delay, ..Link::default() }
    }

    /// The longest delay of a packet; `None` if packets are lost or overtaken.
    pub fn delay_max(&self) -> Option<Duration> {
        (!self.cut && self.loss == 0.0 && self.reorder == 0.0).then_some(self.delay + self.jitter)
    }

    /// Whether a proxy of byte streams can do this too, not only a switch of packets.
    pub fn works_on_streams(&self) -> bool {
        self.jitter.is_zero() && self.loss == 0.0 && self.duplicate == 0.0 && self.reorder == 0.0
    }
}

/// Counts of the packets of one link.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Packets that arrived, late or not.
    pub passed: u64,
    /// Packets that were dropped because the link was cut.
    pub cut: u64,
    /// Packets that were lost at random.
    pub lost: u64,
    /// Packets that arrived late.
    pub delayed: u64,
    /// Packets that arrived twice.
    pub duplicated: u64,
    /// Packets that were held back so that others could overtake them.
    pub reordered: u64,
}
