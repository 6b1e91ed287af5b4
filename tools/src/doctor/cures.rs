//! What the doctor advises about disks, members, certificates and the archive. `tests/processes/advice.rs` follows each text.

/// For a group that refuses writes.
pub const FREE_SPACE: &str =
    "delete keys, drain queues, add nodes, or enlarge the disks. Writes then resume by themselves";
/// For one full disk, whose replicas may be too far behind to learn of deletions.
pub const ENLARGE_DISK: &str = "enlarge the disk, or remove other files from it";
/// For files of another user.
pub const CHOWN: &str = "make the node's user the owner: `chown -R USER DIR`. The node may have been started as root once";
/// For a directory that this user cannot use.
pub const AS_ROOT: &str = "examine it as root: `sudo quorate doctor`. If this is the node's user, give it the directory: `chown -R USER DIR`";
/// For another node's directory, or a file in its place.
pub const NAME_DIRECTORY: &str = "write the directory of this node into its configuration (`dir`)";
/// For a directory that was on another disk.
pub const MOUNT: &str = "mount that disk before the node starts";
/// For a missing directory.
pub const MOUNT_OR_START: &str = "mount its disk. If the data is lost, or the node is new, start the node: the others copy all data to it";
/// For a disk that takes no writes.
pub const REMOUNT: &str =
    "check that the disk is mounted read-write (`mount`), and read the kernel log (`dmesg`)";
/// For syncs that take too long for the deadline.
pub const RAISE_DEADLINE: &str = "use a faster disk, or raise `request_deadline_ms`";
/// For slow syncs.
pub const QUIET_DISK: &str =
    "see whether something else keeps the disk busy; a write waits for two syncs or more";

/// For the node on this machine.
pub const START: &str = "start it: `systemctl start quorate`, `quorate start`, or `quorate node --config FILE`. If it ends at once, the last lines \
    of its log say why: `journalctl -u quorate`";
/// For a node on another machine.
pub const EXAMINE_THERE: &str = "run `quorate doctor` on its machine. If the node is running, a firewall may be blocking the port";
/// For a group without a majority.
pub const START_OTHERS: &str =
    "start the nodes that are down. If their data is lost for good, see `quorate recover --help`";
/// For two nodes without a link.
pub const READ_LOGS: &str =
    "their logs say why. Check the firewall, and the addresses in `quorate members list`";
/// For a node that hangs.
pub const RESTART: &str =
    "`quorate top` names an actor that is stuck. If it lasts, restart the node";
/// For a member that does not vote yet.
pub const AWAIT_VOTE: &str = "a joining node becomes a voter when it runs and has all data; `quorate members list` shows its progress";
/// For a node without a zone, or with a misspelt one.
pub const SET_ZONE: &str = "set `zone` in its node.toml, and restart it";
/// For a zone without which the store would stop.
pub const ADD_ZONES: &str =
    "add nodes in other zones, until there are three and none has half of the nodes";
/// For such a zone, while the store has other trouble.
pub const MEND_OTHERS: &str = "follow the advice about nodes and disks. While all nodes are up and have room, the store moves replicas apart";

/// For unusable files.
pub const MEND_TLS: &str =
    "correct [tls] in the configuration, or recreate the files: `quorate certs`";
/// For a key that all users can read.
pub const CHMOD: &str = "restrict access: run `chmod o-r` on the file";
/// For a certificate that expires.
pub const RENEW: &str =
    "create a new one with `quorate certs`, and copy it here: the node loads it within a minute";
/// For a certificate that lacks a host.
pub const NAME_HOST: &str = "create a certificate for that host: `quorate certs NODE=HOST`";
/// For a CA that expires, or whose rotation is unfinished.
pub const ROTATE: &str = "run `quorate rotate-ca` while all nodes are up";
/// For a node that a rotation has left out.
pub const COPY_CA: &str = "if a rotation has left it out, copy ca.crt and ca.key there from another node. It loads them within a minute";
/// For a CA that expires, if the nodes lack its key.
pub const REPLACE_CA: &str = "run `quorate certs` in a new directory. Append its ca.crt to that of all nodes and clients, and then copy the new \
    certificates to the nodes";

/// For a directory that was copied or moved.
pub const CONFIRM_COPY: &str = "start all other members, which check its history. If one is lost for good, and this is the node's newest \
    directory, delete the file `place` in it and restart the node";

/// For nodes that accept plaintext from other machines.
pub const REQUIRE_TLS: &str = "move those clients to TLS, set `clients = \"remote\"` under [tls] on each node, and restart them one at a time. \
    On a private network, set \"optional\" instead, or `protected_mode = false` without [tls]";
/// For a removed node that has kept its secrets.
pub const REPLACE_SECRETS: &str =
    "run `quorate rotate-ca`. If that node has founded the cluster, run `quorate password` too";

/// For an archive that has a problem.
pub const MEND_ARCHIVE: &str = "mend that problem: the nodes then hand in what the archive lacks. For new credentials or another place, run \
    `quorate archive start` again";
/// For an archive that has no moment yet.
pub const AWAIT_ARCHIVE: &str = "wait: `quorate archive status` shows when it is complete";
/// For a store without an archive.
pub const START_ARCHIVE: &str = "`quorate archive start PLACE` lets you undo mistakes";
