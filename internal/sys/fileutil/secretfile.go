package fileutil

import (
	"fmt"
	"io/fs"
	"os"
	"slices"
)

// account is a user id and a group id: those that own a file, or those as which a process runs.
type account struct{ user, group int }

// CheckSecret fails if others than this service and root have access to the file. A group may read
// it in two cases:
//   - Root owns the file, and the group is root's or one of this process. Kubernetes and systemd
//     mount secrets so.
//   - The group is the private one of this process's user, which has the user's number.
//
// In a Kubernetes pod, any group of this process may read and write. On a writable volume, fsGroup
// turns 0600 into 0660 at each mount.
func CheckSecret(info fs.FileInfo) error {
	groups, _ := os.Getgroups() // without them, fewer files pass
	return check(info.Mode().Perm(), ownerOf(info), account{os.Geteuid(), os.Getegid()}, groups)
}

// check is CheckSecret for a file of the given mode and owner. self and groups describe this
// process.
func check(mode fs.FileMode, file, self account, groups []int) error {
	// member says that this process belongs to the file's group.
	member := file.group == self.group || slices.Contains(groups, file.group)
	groupReads := mode&0o040 != 0
	othersHaveAccess := mode&0o007 != 0
	// In a Kubernetes pod, which has this variable, a group of this process may read and write.
	if groupReads && !othersHaveAccess && member && os.Getenv("KUBERNETES_SERVICE_HOST") != "" {
		return nil
	}
	groupWrites := mode&0o020 != 0
	if groupWrites || othersHaveAccess {
		return fmt.Errorf("mode %04o", mode)
	}
	// These are the two cases in which a group may read: root has granted the access, or the group
	// is the private one of this process's user.
	granted := file.user == 0 && (file.group == 0 || member)
	private := file.group == self.group && self.group == self.user
	if groupReads && !granted && !private {
		return fmt.Errorf("mode %04o with group %d", mode, file.group)
	}
	return nil
}
