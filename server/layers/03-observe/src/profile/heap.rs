//! Profiles of the memory: the stacks that allocated the memory in use.
//!
//! jemalloc records the stack of one allocation in 512 KiB on average.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::fd::AsRawFd;

use anyhow::Context;
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, memfd_create};
use tikv_jemalloc_ctl::{Access, AsName};

use super::format::Writer;
use super::functions;

/// The functions of jemalloc and of Rust's allocation library. The tools hide them, so that a stack ends with their
/// caller.
const ALLOCATOR: &str = "_rjem_.*|.*__rust_.*alloc.*|.*alloc::(alloc|raw_vec)::.*";

/// `None`: stacks are not recorded.
static DUMP: Mutex<Option<Dump>> = Mutex::new(None);

/// A file in memory, to which jemalloc writes the stacks.
struct Dump {
    file: File,
    /// Ends with a zero byte for jemalloc.
    path: &'static str,
}

/// Lets jemalloc record stacks from now on.
///
/// # Errors
/// When the program uses another allocator, when `MALLOC_CONF` excludes profiles, or without a free file descriptor.
pub fn start() -> anyhow::Result<()> {
    let file = File::from(memfd_create("heap-profile", MemfdFlags::CLOEXEC)?);
    // jemalloc takes only static texts. This one is used until the process ends.
    let path = format!("/proc/self/fd/{}\0", file.as_raw_fd()).leak();
    b"prof.active\0".name().write(true).context("jemalloc: prof.active")?;
    *DUMP.lock() = Some(Dump { file, path });
    Ok(())
}

/// Returns the memory in use by stack, in the format of `go tool pprof`. It is an estimate from the allocations that
/// were recorded since [`start`].
///
/// # Errors
/// When stacks are not recorded, when another thread makes a profile, or when the profile cannot be written or read.
pub fn heap() -> anyhow::Result<Vec<u8>> {
    // Kept until the profile is complete, so that many clients do not use much memory and CPU time.
    let dump = DUMP.try_lock().context("another client takes this profile")?;
    let Dump { file, path } = dump.as_ref().context("jemalloc records no stacks")?;
    b"prof.dump\0".name().write(*path).context("jemalloc: prof.dump")?;
    let text = fs::read_to_string(path.trim_end_matches('\0'));
    file.set_len(0)?;
    let (period, stacks) = parse(&text?).context("jemalloc wrote an unknown format")?;
    let addresses: BTreeSet<u64> = stacks.iter().flat_map(|stack| stack.addresses.iter().copied()).collect();
    Ok(encode(period, stacks, functions::names(&addresses)?))
}

/// A stack that allocated memory, and the estimated memory that is still in use.
#[derive(Debug, PartialEq)]
struct Stack {
    /// The addresses of the calls, with the innermost function first.
    addresses: Vec<u64>,
    objects: i64,
    bytes: i64,
}

/// Parses jemalloc's text. Returns the number of bytes for each sample, and the stacks. `None`: the format is unknown.
///
/// ```text
/// heap_v2/524288                  bytes for each sample
///   t*: 2: 4096 [0: 0]            objects and bytes of all threads
/// @ 0x55d0 0x55d9                 return addresses, with the innermost function first
///   t*: 1: 2048 [0: 0]
/// ```
fn parse(text: &str) -> Option<(i64, Vec<Stack>)> {
    let (period, _) = text.strip_prefix("heap_v2/")?.split_once('\n')?;
    let period: i64 = period.parse().ok()?;
    let stack = |text: &str| {
        let (addresses, counts) = text.split_once('\n')?;
        let (objects, rest) = counts.trim_start().strip_prefix("t*: ")?.split_once(": ")?;
        let objects: f64 = objects.parse().ok()?;
        let bytes: f64 = rest.split(' ').next()?.parse().ok()?;
        // Small objects are recorded less often than large ones. So one of them stands for more.
        let recorded = 1.0 - (-bytes / objects / period as f64).exp();
        // The call is before the return address.
        let call = |text: &str| u64::from_str_radix(text.strip_prefix("0x")?, 16).ok()?.checked_sub(1);
        Some(Stack {
            addresses: addresses.split_whitespace().map(call).collect::<Option<_>>()?,
            objects: (objects / recorded) as i64,
            bytes: (bytes / recorded) as i64,
        })
    };
    Some((period, text.split("\n@").skip(1).map(stack).collect::<Option<_>>()?))
}

/// Encodes a profile. `names` has the name of the function at each address.
fn encode(period: i64, stacks: Vec<Stack>, names: BTreeMap<u64, String>) -> Vec<u8> {
    let mut writer = Writer::new(&[("inuse_objects", "count"), ("inuse_space", "bytes")], period);
    writer.hide(ALLOCATOR);
    for (address, name) in names {
        writer.add_function(address, name);
    }
    for Stack { addresses, objects, bytes } in stacks {
        writer.add_sample(addresses, vec![objects, bytes]);
    }
    writer.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_of_small_objects_stand_for_more_memory() {
        let text = "heap_v2/524288\n  t*: 3: 1 [0: 0]\n@ 0x10 0x20\n  t*: 2: 2048 [0: 0]\n  t1: 2: 2048 [0: 0]\n\
                    @ 0x20\n  t*: 1: 8388608 [0: 0]\n\nMAPPED_LIBRARIES:\n";
        // One of 512 objects with 1 KiB is recorded, and almost every one with 8 MiB.
        let small = Stack { addresses: vec![0xf, 0x1f], objects: 1025, bytes: 1_049_600 };
        let large = Stack { addresses: vec![0x1f], objects: 1, bytes: 8_388_608 };
        assert_eq!(parse(text), Some((524_288, vec![small, large])));
        assert_eq!(parse("heap profile: 1: 2\n"), None);
    }
}
