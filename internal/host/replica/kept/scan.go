package kept

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"

	"flotilla/internal/admin/ops"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/host/replica/hashcheck"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// keyspaceDir is flotilla.KeyspaceDir, which this package is too low to import.
const keyspaceDir = "keyspaces"

// entry is a kept folder or file.
type entry struct {
	// path is relative to the data directory, and kind is a value of ops.Aside.Kind.
	path, kind string
	stamp      int64
	// folder is zero for a single file.
	folder aside.Folder
	// contents is nil for a folder that has not been inspected.
	contents *contents
}

// search finds a path among entries that are sorted by it.
func search(entries []entry, path string) (int, bool) {
	return slices.BinarySearchFunc(entries, path, func(e entry, path string) int {
		return cmp.Compare(e.path, path)
	})
}

// singleFiles says where the kept files outside of folders are. The first submatch of a pattern, if
// it has one, is the group whose data the file has.
var singleFiles = []struct {
	kind, dir string
	pattern   *regexp.Regexp
}{
	// The marker GROUP.out is left out, because it keeps a wrong replica out of service.
	{ops.AsideDiverged, hashcheck.EvidenceDir, regexp.MustCompile(`^(\d+)\.(?:state|txt)$`)},
	// The name ends with the cluster, the group and the index of what the file really has.
	{ops.AsideForeign, keyspaceDir, regexp.MustCompile(`^\d+\.tree\.foreign-.*-(\d+)-\d+$`)},
	{ops.AsideFound, "machines", regexp.MustCompile(`^found-[0-9a-f]+$`)},
}

// scan returns the entries of a data directory, sorted by path. It opens no file. With an error, it
// still returns those that it has found.
func scan(cfg *Config) (entries []entry, problems error) {
	folders, problems := aside.List(cfg.Dir)
	for _, folder := range folders {
		info, err := os.Stat(folder.Path)
		if err != nil {
			problems = errors.Join(problems, err)
			continue
		}
		entries = append(entries, entry{
			path:   path.Join(aside.Dir, strconv.Itoa(folder.Number)),
			kind:   ops.AsideFolder,
			stamp:  info.ModTime().UnixNano(),
			folder: folder,
		})
	}

	for _, place := range singleFiles {
		if place.dir == keyspaceDir && !cfg.Keyspaces {
			continue
		}
		files, err := os.ReadDir(filepath.Join(cfg.Dir, place.dir))
		if !errors.Is(err, fs.ErrNotExist) {
			problems = errors.Join(problems, err)
		}
		for _, file := range files {
			match := place.pattern.FindStringSubmatch(file.Name())
			if match == nil {
				continue
			}
			// A file that has gone meanwhile, or an empty one, has no data.
			if info, err := file.Info(); err == nil && info.Size() > 0 {
				entries = append(entries, fileEntry(place.kind, place.dir, info, match[1:]))
			}
		}
	}
	slices.SortFunc(entries, func(a, b entry) int { return cmp.Compare(a.path, b.path) })
	return entries, problems
}

// IsSingleFile reports whether a path within a data directory, or within a folder, is that of a
// kept file which no replica uses. A node that rejoins moves such files into its new folder.
func IsSingleFile(relative string) bool {
	for _, place := range singleFiles {
		if path.Dir(relative) == place.dir && place.pattern.MatchString(path.Base(relative)) {
			return true
		}
	}
	return false
}

// fileEntry describes a single file. groups has the number of its group, if its name tells that.
func fileEntry(kind, dir string, info fs.FileInfo, groups []string) entry {
	c := &contents{bytes: fileutil.SpaceOf(info)}
	for _, number := range groups {
		if id, ok := parseGroup(number); ok {
			c.groups = append(c.groups, heldGroup{id: id, hasKeyspaceFile: kind == ops.AsideForeign})
		}
	}
	return entry{path: path.Join(dir, info.Name()), kind: kind, stamp: info.ModTime().UnixNano(), contents: c}
}

func parseGroup(number string) (wire.GroupID, bool) {
	id, err := strconv.ParseUint(number, 10, 64)
	return wire.GroupID(id), err == nil && id <= wire.MaxNumber
}

// maxDepth ends the walk through a loop of symbolic links. It leaves room for the subdirectories of
// a DiskMachine.
const maxDepth = 16

// walk calls visit for the file root, or for each file below it, with a path that is relative to
// root. It follows symbolic links, by which a folder refers to its parts on other mounts.
func walk(root, relative string, depth int, visit func(relative string, info fs.FileInfo)) error {
	at := filepath.Join(root, relative)
	info, err := os.Stat(at)
	switch {
	case err != nil:
		return err
	case info.Mode().IsRegular():
		visit(relative, info)
		return nil
	case !info.IsDir():
		return nil
	case depth == maxDepth:
		return fmt.Errorf("%s is nested too deeply", at)
	}

	children, err := os.ReadDir(at)
	for _, child := range children {
		err = errors.Join(err, walk(root, path.Join(relative, child.Name()), depth+1, visit))
	}
	return err
}

// FolderBytes returns the disk space that the folders of a data directory take. It leaves out what
// it cannot read.
func FolderBytes(dataDir string) (bytes int64) {
	folders, _ := aside.List(dataDir)
	for _, folder := range folders {
		_ = walk(folder.Path, "", 0, func(_ string, info fs.FileInfo) { bytes += fileutil.SpaceOf(info) })
	}
	return bytes
}
