//! The disaster recovery guide, which names one command for each way of losing data.
//!
//! `quorate --help` shows it. The help of the commands that deal with backups, snapshots or restores points there.

/// The text of the guide.
pub const GUIDE: &str = "Disaster recovery: which command gets the data back?
  The cluster has lost its quorum, or all its data   quorate recover
  You need a point-in-time restore of the cluster    quorate recover --to=TIME
  You need a copy for a drill or for staging         quorate recover --drill
  Some keys were overwritten or deleted              quorate ctl rollback
  The only remaining data directory is corrupt       quorate utl recover

`quorate utl snapshot restore`, `quorate backup restore` and `--force-new-cluster` are etcd's way,
which does not stop the old cluster, and can give a lock two holders.
";

/// The line that leads to the guide.
pub(super) const POINTER: &str = "To get data back, first choose the command from the table in `quorate --help`.\n";

/// Returns whether a word that is no command shows that the user wants to get data back.
pub fn is_sought_by(word: &str) -> bool {
    ["restore", "recover", "recovery", "drill", "failover"].iter().any(|known| word.eq_ignore_ascii_case(known))
}
