//! The next steps for an operator, with the commands for this directory.

use std::path::Path;

use crate::layout::Places;

/// Advice for a member that was removed from its cluster.
pub const IF_REMOVED: &str = "to join again, run `etcdctl member join` on this host, or else rename the data directory, add a new member with `etcdctl member add`, and start it with --initial-cluster-state=existing; if the cluster is lost and this is the last copy of its data, start once with --force-new-cluster";

/// Advice for a member that has lost a part of its log.
pub const IF_MAJORITY_LOST: &str = "a repair needs a majority without this member: if most members have such a fault, start the sound member with the longest log once with --force-new-cluster, see /usr/share/quorate/server/docs/runbooks.md#the-majority-is-lost";

/// Advice for a member that has stopped following etcd.
pub const IF_NOT_FOLLOWING: &str =
    "see /usr/share/quorate/server/docs/runbooks.md#a-member-stops-following-etcd";

impl Places {
    /// The command that allows one repair of this member.
    pub fn repair_command(&self) -> String {
        format!("etcdutl repair {}", absolute(self.data_dir()))
    }

    /// The command that saves the data of this member.
    pub fn salvage_command(&self) -> String {
        let wal = match self.wal == self.usual_wal() {
            true => String::new(),
            false => format!(" --wal-dir {}", absolute(&self.wal)),
        };
        format!("etcdutl snapshot salvage {} salvaged.db{wal}", absolute(self.data_dir()))
    }

    /// The refusal of a start on the files of a removed member.
    pub fn as_removed(&self) -> String {
        let data_dir = self.data_dir().display();
        format!(
            "{data_dir} belongs to a member that has been permanently removed from its cluster: {IF_REMOVED}"
        )
    }

    /// Advice for a member that cannot trust its own files. Error messages end with it.
    pub fn if_damaged(&self) -> String {
        format!(
            "if a file is damaged or lost, and this is the last copy of the data, keep the directory, stop the member, and save \
             its data with `{}`: see \
             /usr/share/quorate/server/docs/runbooks.md#the-last-copy-is-damaged",
            self.salvage_command()
        )
    }
}

/// A path as one word of a shell.
pub(crate) fn quoted(path: &Path) -> String {
    gotext::shell_word(path.as_os_str().as_encoded_bytes())
}

fn absolute(path: &Path) -> String {
    quoted(&std::path::absolute(path).unwrap_or_else(|_| path.to_owned()))
}
