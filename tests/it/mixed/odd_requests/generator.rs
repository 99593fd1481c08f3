//! Random requests as bytes, also with fields that no client library would write.
//!
//! It leaves out the requests that crash etcd or split its own members: unknown alarms and sort orders, a put that keeps a part
//! of a key which its transaction deletes, a compaction to the revision of a transaction that deletes a key and puts it, and
//! before 3.7 a range directly in a transaction that writes. No user's name begins with 0xff: 3.5.0 overlooks this user when it
//! deletes a role, and each member then decides by its own cache.

use std::collections::BTreeSet;

use prost::encoding::encode_varint;
use rand::prelude::*;

pub const USERS: [&[u8]; 4] = [b"ann", b"bob", b"eve", b"\xfe\xff"];
const ROLES: [&[u8]; 5] = [b"large", b"large", b"small", b"r\xc3", b"root"];
const KEYS: [&[u8]; 12] = [b"a", b"a/1", b"a0", b"b", b"b/1", b"b0", b"c", b"d", b"e", b"f", b"g", b"\0"];

pub struct Generator {
    pub random: StdRng,
    pub is_3_7: bool,
    /// The highest revision that a response has shown.
    pub revision: u64,
    /// The revisions that the responses of transactions have shown.
    pub txn_revisions: BTreeSet<u64>,
    /// The current transaction may keep values, and so has no deletes.
    pub keeps: bool,
}

pub fn bytes(number: u64, value: &[u8]) -> Vec<u8> {
    [varints([number << 3 | 2, value.len() as u64]), value.to_vec()].concat()
}

pub fn number(number: u64, value: u64) -> Vec<u8> {
    varints([number << 3, value])
}

fn varints<const N: usize>(values: [u64; N]) -> Vec<u8> {
    let mut encoded = Vec::new();
    values.into_iter().for_each(|value| encode_varint(value, &mut encoded));
    encoded
}

impl Generator {
    /// The method, the message, and whether root should send it most of the time.
    pub fn request(&mut self, has_users: bool, has_alarms: bool) -> (&'static str, Vec<u8>, bool) {
        self.keeps = self.chance(0.2);
        let (method, message) = match self.random.random_range(0..100) {
            0..15 => ("KV/Put", self.put()),
            15..22 => ("KV/DeleteRange", self.delete()),
            22..60 => ("KV/Txn", self.txn(0)),
            60 => {
                let levels = self.random.random_range(45..120);
                let wrap = |inner: Vec<u8>, _| bytes(2, &bytes(4, &inner));
                ("KV/Txn", (0..levels).fold(self.txn(1), wrap))
            }
            61 => ("KV/Compact", number(1, self.compacted_revision())),
            62..67 => (
                "Lease/LeaseGrant",
                [number(1, self.one([0, 1, 600, 600, 1 << 40, u64::MAX])), number(2, self.lease().max(1))]
                    .concat(),
            ),
            67..70 => ("Lease/LeaseRevoke", number(1, self.lease())),
            70 | 71 if has_alarms => {
                let fields = [self.one([0, 1, 2, 2, 2]), self.one([1, 2]), self.one([0, 1, 1, 1, 1, 2])];
                ("Maintenance/Alarm", (1..).zip(fields).flat_map(|(at, value)| number(at, value)).collect())
            }
            _ if has_users => self.change_of_users(),
            _ => ("KV/Txn", self.txn(0)),
        };
        (method, self.odd(message), !method.starts_with("KV") && !method.starts_with("Lease"))
    }

    fn change_of_users(&mut self) -> (&'static str, Vec<u8>) {
        let user = self.one(USERS);
        let role = self.one(ROLES);
        let keys = [self.one(KEYS), self.end()];
        let rare = self.chance(0.1);
        match self.random.random_range(0..40) {
            0..3 => (
                "Auth/UserAdd",
                [bytes(1, user), bytes(2, b"pw"), self.sometimes(0.1, bytes(3, &number(1, 1)))].concat(),
            ),
            3 if rare => ("Auth/UserDelete", bytes(1, user)),
            4 => (
                "Auth/UserChangePassword",
                [bytes(1, user), bytes(2, b"pw"), self.sometimes(0.5, bytes(3, b"?"))].concat(),
            ),
            5..8 if role != b"root" || rare => {
                ("Auth/UserGrantRole", [bytes(1, user), bytes(2, role)].concat())
            }
            8 | 9 => (
                "Auth/UserRevokeRole",
                [bytes(1, user), bytes(2, if rare { role } else { b"root" })].concat(),
            ),
            10 | 11 => ("Auth/RoleAdd", bytes(1, role)),
            12 if rare && role != b"root" => ("Auth/RoleDelete", bytes(1, role)),
            13 if rare => ("Auth/AuthDisable", Vec::new()),
            14 | 15 => ("Auth/AuthEnable", Vec::new()),
            16..30 => {
                ("Auth/RoleRevokePermission", [bytes(1, role), bytes(2, keys[0]), bytes(3, keys[1])].concat())
            }
            _ => {
                let permission =
                    [number(1, self.one([0, 1, 2, 2, 2, 7])), bytes(2, keys[0]), bytes(3, keys[1])].concat();
                ("Auth/RoleGrantPermission", [bytes(1, role), bytes(2, &self.odd(permission))].concat())
            }
        }
    }

    fn txn(&mut self, depth: u32) -> Vec<u8> {
        let mut txn = Vec::new();
        if self.chance(0.3) {
            let value = if self.chance(0.3) {
                bytes(7, b"v")
            } else {
                number(self.one([4, 5, 6, 8]), self.one([0, 1, 2]))
            };
            let result = self.random.random_range(0..5);
            let target = self.random.random_range(0..6);
            let compare = [
                number(1, result),
                number(2, target),
                bytes(3, self.one(KEYS)),
                value,
                bytes(64, self.end()),
            ];
            txn.extend(bytes(1, &self.odd(compare.concat())));
        }
        for _ in 0..self.one([0, 1, 1, 2, 2, 3]) {
            let operation = match self.random.random_range(0..10) {
                0 | 1 if depth > 0 || self.is_3_7 => {
                    let revision = if self.chance(0.2) { self.revision() } else { 0 };
                    bytes(1, &[bytes(1, self.one(KEYS)), bytes(2, self.end()), number(4, revision)].concat())
                }
                2..4 if !self.keeps => bytes(3, &self.delete()),
                4..6 if depth < 3 => bytes(4, &self.txn(depth + 1)),
                _ => bytes(2, &self.put()),
            };
            txn.extend(bytes(self.one([2, 2, 2, 3]), &self.odd(operation)));
        }
        txn
    }

    fn put(&mut self) -> Vec<u8> {
        let rest = match self.keeps && self.chance(0.5) {
            true => number(self.one([5, 6]), 1),
            false => [bytes(2, b"v"), number(3, if self.chance(0.3) { self.lease() } else { 0 })].concat(),
        };
        let put = [bytes(1, self.one(KEYS)), rest, self.sometimes(0.3, number(4, 1))].concat();
        self.odd(put)
    }

    fn delete(&mut self) -> Vec<u8> {
        [bytes(1, self.one(KEYS)), bytes(2, self.end()), self.sometimes(0.3, number(3, 1))].concat()
    }

    /// Sometimes adds an unknown field, or one of the wrong type.
    fn odd(&mut self, message: Vec<u8>) -> Vec<u8> {
        let known = self.random.random_range(1..5);
        let depth = self.one([1, 150]);
        let field = match self.random.random_range(0..150) {
            0 => bytes(99, b"unknown"),
            1 => [varints([known << 3 | 5]), vec![1; 4]].concat(),
            2 => [varints([known << 3 | 1]), vec![1; 8]].concat(),
            3 => [vec![0x7b; depth], number(1, 1), vec![0x7c; depth]].concat(),
            4 => number(1 << 30, 1),
            _ => Vec::new(),
        };
        [message, field].concat()
    }

    fn end(&mut self) -> &'static [u8] {
        if self.chance(0.4) { b"" } else { self.one(KEYS) }
    }

    fn lease(&mut self) -> u64 {
        self.random.random_range(0..5)
    }

    fn revision(&mut self) -> u64 {
        self.revision.wrapping_add_signed(self.one([-200, -20, -1, 0, 1000]))
    }

    fn compacted_revision(&mut self) -> u64 {
        let mut revision = self.revision();
        while self.txn_revisions.contains(&revision) {
            revision = revision.wrapping_sub(1);
        }
        revision
    }

    fn sometimes(&mut self, chance: f64, field: Vec<u8>) -> Vec<u8> {
        if self.chance(chance) { field } else { Vec::new() }
    }

    fn chance(&mut self, chance: f64) -> bool {
        self.random.random_bool(chance)
    }

    fn one<T: Copy, const N: usize>(&mut self, of: [T; N]) -> T {
        of[self.random.random_range(0..N)]
    }
}
