//go:build linux || darwin

package rmb

import "syscall"

// diskBytes returns the size of a directory's disk and its free space, or 0 if they are unknown.
func diskBytes(directory string) (total, free int64) {
	var disk syscall.Statfs_t
	if syscall.Statfs(directory, &disk) != nil {
		return 0, 0
	}
	return int64(disk.Blocks) * int64(disk.Bsize), int64(disk.Bavail) * int64(disk.Bsize)
}
