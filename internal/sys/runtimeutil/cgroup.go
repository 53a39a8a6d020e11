package runtimeutil

import (
	"io/fs"
	"path"
	"slices"
	"strings"
)

// cgroups returns the directories whose limits for a controller bind this process: those of its
// cgroup and of all above it. Some may not exist. A container often sees its own cgroup as the top
// one, under a path that names the host's.
func cgroups(root fs.FS, controller string) (dirs []string) {
	for line := range strings.Lines(read(root, "proc/self/cgroup")) {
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
