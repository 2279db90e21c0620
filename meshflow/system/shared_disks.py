"""Through what this host may share files with others. In doubt, it does."""

from meshflow.ids import short_digest
from meshflow.system import control_groups

NETWORK = "network"

_OF_SYSTEM = ("/proc/", "/sys/", "/dev/", "/run/")
_LOCAL_TYPES = frozenset(
    (
        *("ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs", "jfs", "reiserfs", "overlay", "ecryptfs"),
        *("vfat", "exfat", "ntfs3", "fuseblk", "fuse.fuse-overlayfs", "fuse.lxcfs", "tmpfs", "ramfs", "rootfs", "nsfs"),
    )
)


def own_disk_groups() -> tuple[str, ...]:
    """For `Member.disk_groups`. Containers on one kernel may have the same folders."""
    boot = control_groups.read("/proc/sys/kernel/random", "boot_id").strip()
    mounts = control_groups.read("/proc/self", "mounts")
    if not boot or not mounts:
        return ()
    kernel = short_digest(boot.encode())[:8]
    is_shared = has_network_disk(mounts) or has_exports(control_groups.read("/proc/fs/nfsd", "exports"))
    return (kernel, NETWORK) if is_shared else (kernel,)


def has_network_disk(mounts: str) -> bool:
    """Whether this text of `/proc/self/mounts` has a writable file system that is not known to be local."""
    for line in mounts.splitlines():
        _, folder, kind, options, *_ = line.split(" ")
        if kind not in _LOCAL_TYPES and not f"{folder}/".startswith(_OF_SYSTEM) and "rw" in options.split(","):
            return True
    return False


def has_exports(exports: str) -> bool:
    """Whether this text of `/proc/fs/nfsd/exports` names a folder."""
    return any(line.startswith("/") for line in exports.splitlines())
