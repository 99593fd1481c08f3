//! The rules in which etcd's releases differ from each other, or from this state machine.
//!
//! | rule | from 3.5. | 3.6. | 3.7. |
//! |---|---|---|---|
//! | a permission must have a key and a range | 8 | 0 | 0 |
//! | root revokes a lease even with an old token | 10 | 0 | 0 |
//! | nested transactions need rights | 28 | 9 | 0 |
//! | the lease and `prev_kv` of a transaction's put need rights | 30 | 11 | 0 |
//! | the alarm NOSPACE stops nested puts | 33 | 14 | 1 |
//! | rights count during an alarm | 36 | 0 | 0 |
//! | all members check the ranges of a transaction | | | 0 |

use proto::command::command::Op;
use proto::etcdserverpb::TxnRequest;
use proto::etcdserverpb::request_op::Request;

use crate::txn::operations_mut;

/// The rules of the release 3.`minor`.`patch`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    pub minor: u32,
    pub patch: u32,
}

impl Rules {
    pub const OLDEST: Self = Self { minor: 5, patch: 0 };
    pub const NEWEST: Self = Self { minor: 7, patch: u32::MAX };

    pub fn checks_permission_range(self) -> bool {
        self.is_from([8, 0, 0])
    }

    pub fn trusts_old_root(self) -> bool {
        self.is_from([10, 0, 0])
    }

    pub fn checks_nested_rights(self) -> bool {
        self.is_from([28, 9, 0])
    }

    pub fn checks_whole_puts(self) -> bool {
        self.is_from([30, 11, 0])
    }

    pub fn limits_nested_puts(self) -> bool {
        self.is_from([33, 14, 1])
    }

    /// Otherwise only a member that has started during the alarm checks them. This state machine follows the others.
    pub fn checks_rights_in_alarm(self) -> bool {
        self.is_from([36, 0, 0])
    }

    /// Otherwise all members but the proposer drop the ranges before they check a transaction. Nested ranges stay.
    pub fn keeps_ranges(self) -> bool {
        self.minor >= 7
    }

    /// Whether the tree of permissions orders those with the same key by their ends.
    pub fn orders_by_end(self) -> bool {
        self.minor >= 7
    }

    fn is_from(self, patches: [u32; 3]) -> bool {
        (5..).zip(patches).all(|(minor, first)| self.minor != minor || self.patch >= first)
    }
}

/// Removes the ranges of a transaction, but not those of nested ones.
pub(crate) fn drop_ranges(txn: &mut TxnRequest) {
    for branch in [&mut txn.success, &mut txn.failure] {
        branch.retain(|operation| !matches!(operation.request, Some(Request::RequestRange(_))));
    }
}

/// Empties the nested transactions.
pub(crate) fn drop_nested(txn: &mut TxnRequest) {
    for operation in operations_mut(txn) {
        if let Request::RequestTxn(nested) = operation {
            *nested = TxnRequest::default();
        }
    }
}

/// Removes the work for the response. So no command fails for the length of its response, as in etcd.
pub(crate) fn drop_response(op: &mut Op) {
    match op {
        Op::Put(put) => put.prev_kv = false,
        Op::DeleteRange(delete) => delete.prev_kv = false,
        Op::Txn(txn) => crate::response_limit::drop_records(txn),
        _ => {}
    }
}
