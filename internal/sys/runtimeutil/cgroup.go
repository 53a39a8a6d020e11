package runtimeutil

import (
	"io/fs"
	"path"
	"slices"
	"strings"
)

// cgroups returns the directories of the cgroups whose limits, for one controller, apply to this
// process: its own cgroup and all ancestors. Some directories may not exist, because a container
// often sees its own cgroup mounted as the top one, while its path is still the host's.
func cgroups(root fs.FS, controller string) (dirs []string) {
	for line := range strings.Lines(read(root, "proc/self/cgroup")) {
		// A line is ID:CONTROLLERS:PATH.
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(fields) < 3 {
			continue
		}
		mount := "sys/fs/cgroup" // version 2 names no controllers
		if slices.Contains(strings.Split(fields[1], ","), controller) {
			mount += "/" + controller
		} else if fields[1] != "" {
			continue
		}
		for dir := path.Clean("/" + fields[2]); ; dir = path.Dir(dir) {
			dirs = append(dirs, path.Join(mount, dir))
			if dir == "/" {
				break
			}
		}
	}
	return dirs
}
