//! The names of this program's functions, for profiles. Release builds also contain them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::ops::Range;

use anyhow::Context;
use object::read::ReadCache;
use object::{Object, ObjectSymbol, SymbolIndex, SymbolKind};

/// Returns the name of the function at each address, in the form of the symbol table. For an address in a library, it
/// is the path of the library in brackets.
///
/// # Errors
/// When the program's file or the list of loaded files cannot be read.
pub(super) fn names(addresses: &BTreeSet<u64>) -> anyhow::Result<BTreeMap<u64, String>> {
    let maps = fs::read_to_string("/proc/self/maps").context("/proc/self/maps")?;
    let files: Vec<(Range<u64>, &str)> = maps.lines().filter_map(mapped_file).collect();
    let path = |address: u64| files.iter().find(|(range, _)| range.contains(&address)).map(|(_, path)| *path);
    // The program's file contains this function.
    let program = path(names as *const () as u64).context("the program is not in /proc/self/maps")?;
    let (loaded, _) = files.iter().find(|(_, path)| *path == program).context("the program is mapped")?;

    let content = ReadCache::new(File::open("/proc/self/exe").context("/proc/self/exe")?);
    let symbols = object::File::parse(&content).context("/proc/self/exe")?;
    let functions = symbols.symbols().filter(|symbol| symbol.kind() == SymbolKind::Text);
    let mut functions: Vec<(u64, SymbolIndex)> =
        functions.map(|symbol| (symbol.address(), symbol.index())).collect();
    functions.sort_unstable_by_key(|(start, _)| *start);
    let function = |address: u64| {
        let next = functions.partition_point(|(start, _)| *start <= address - loaded.start);
        let (_, index) = functions.get(next.checked_sub(1)?)?;
        Some(symbols.symbol_by_index(*index).ok()?.name().ok()?.to_owned())
    };
    let name = |address: u64| match path(address) {
        Some(path) if path == program => function(address).unwrap_or_else(|| format!("[{path}]")),
        path => format!("[{}]", path.unwrap_or("unknown")),
    };
    Ok(addresses.iter().map(|address| (*address, name(*address))).collect())
}

/// Parses a line of /proc/self/maps: the addresses and the path. `None`: no file is mapped there.
fn mapped_file(line: &str) -> Option<(Range<u64>, &str)> {
    let mut fields = line.splitn(6, ' ');
    let (start, end) = fields.next()?.split_once('-')?;
    let path = fields.nth(4)?.trim_start();
    let address = |text| u64::from_str_radix(text, 16).ok();
    (!path.is_empty()).then_some((address(start)?..address(end)?, path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn functions_have_names_and_libraries_have_paths() {
        let own = names as *const () as u64 + 1;
        let maps = fs::read_to_string("/proc/self/maps").expect("readable");
        let libc = maps.lines().filter_map(mapped_file).find(|(_, path)| path.contains("/libc.so"));
        let (libc, _) = libc.expect("each program uses libc");
        let names = names(&[1, own, libc.start].into()).expect("readable");
        assert_eq!(names[&1], "[unknown]");
        assert!(names[&own].contains("profile") && names[&own].contains("names"), "{names:?}");
        assert!(names[&libc.start].contains("/libc.so"), "{names:?}");
    }

    #[test]
    fn paths_may_contain_spaces() {
        let line = "55d0-55e0 r-xp 00001000 08:01 123                        /opt/my etcd (deleted)";
        assert_eq!(mapped_file(line), Some((0x55d0..0x55e0, "/opt/my etcd (deleted)")));
        assert_eq!(mapped_file("7f00-7f10 rw-p 00000000 00:00 0 "), None);
    }
}
