package mvcc

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"flotilla"
	"flotilla/internal/util/guard"
	"flotilla/mvcc/internal/tree"
)

// A keyspace's file that cannot be used is set aside: it is renamed and not deleted, because it may
// be the last copy of most of its keys. The replica is then rebuilt in a new file, the replacement.
// There are two reasons for this:
//
//   - The file is damaged. The Store lists its group among the Leftovers, until the Store's owner
//     calls DropLeftovers because the replacement has caught up.
//   - The file is foreign, which means that it belongs to another cluster or group, or to a clone.
//
// A group's file is named by the group's number and fileSuffix. These suffixes are added to
// that name.
const (
	// damagedSuffix marks a damaged file until it is repaired or replaced. If the replacement is
	// damaged before it is complete, it gets damagedAgainSuffix, and each later damaged replacement
	// overwrites that one. So a bad disk keeps at most two damaged files of a keyspace.
	damagedSuffix      = ".damaged"
	damagedAgainSuffix = ".damaged-again"
	// foreignSuffix is followed by the cluster, group and index of the file. Only an operator
	// removes such a file.
	foreignSuffix = ".foreign-"
)

// parseName returns the group in the name of a file, and what follows fileSuffix. ours is false if
// the name is not that of a keyspace's file.
func parseName(file string) (g flotilla.GroupID, suffix string, ours bool) {
	number, suffix, ours := strings.Cut(file, fileSuffix)
	n, err := strconv.ParseUint(number, 10, 64)
	return flotilla.GroupID(n), suffix, ours && err == nil && strconv.FormatUint(n, 10) == number
}

// SetAside closes the machine of a replica that is to be rebuilt. Its file is kept as one of the
// Leftovers, even if the file is intact.
func (m *Machine) SetAside() error {
	// Close keeps a file only if it is marked as suspect of damage. So set that mark if the machine
	// is healthy, or if it has failed through a panic (guard.Aborted). After any other failure, the
	// machine is closed already or its file has the mark already.
	if err := m.failure(); err == nil || guard.Aborted(err) {
		m.store.setSuspect(m.group, errors.New("its replica is rebuilt"))
	}
	return m.Close()
}

// setAsideDamaged renames the damaged file of g, and lists g among the leftovers. why is the damage
// that was found. The caller holds s.createMu.
func (s *Store) setAsideDamaged(g flotilla.GroupID, why error) error {
	to := s.path(g) + damagedSuffix
	if _, err := os.Lstat(to); err == nil {
		to = s.path(g) + damagedAgainSuffix
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.Rename(s.path(g), to); err != nil {
		return err
	}
	s.leftovers[g] = true
	// Remember damage that no checksum shows, such as a missing entry.
	if tree.Incoherent(why) {
		s.incoherent[g] = true
	}
	s.options.Logger.Warn("a keyspace's damaged file is set aside until its replacement is complete",
		"group", g, "file", to, "error", why)
	return s.syncDir(s.dir)
}

// setAsideForeign renames the foreign file that e describes. e.found is the cluster and group that
// the file belongs to, and e.want those that it should belong to. applied is the last log index
// that the file has applied.
func (s *Store) setAsideForeign(e *foreignError, applied int64) error {
	to := fmt.Sprintf("%s%s%s-%d-%d", e.path, foreignSuffix, e.found.cluster, e.found.group, applied)
	if err := os.Rename(e.path, to); err != nil {
		return err
	}
	s.options.Logger.Warn("a file that is not the keyspace's own is set aside, and the keyspace is rebuilt",
		"group", e.want.group, "file", to, "error", e,
		"next", "remove it if nobody needs it")
	return s.syncDir(s.dir)
}

// Leftovers returns the groups that have a file which no machine uses. Such a file was set aside as
// damaged, or no machine could be made from it. The Store's owner calls DropLeftovers when the file
// is not needed any more.
func (s *Store) Leftovers() []flotilla.GroupID {
	s.createMu.Lock()
	defer s.createMu.Unlock()
	// Search the directory once for the files that earlier processes have set aside.
	if !s.listed {
		files, err := os.ReadDir(s.dir)
		s.listed = err == nil || errors.Is(err, fs.ErrNotExist)
		for _, f := range files {
			g, suffix, ours := parseName(f.Name())
			if ours && (suffix == damagedSuffix || suffix == damagedAgainSuffix) {
				s.leftovers[g] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(s.leftovers))
}

// FileIndex returns the last log entry that the file of g has applied, or 0 if the file is missing
// or cannot be read, or is to be left closed. It needs no machine, and changes nothing.
func (s *Store) FileIndex(g flotilla.GroupID) (index flotilla.Index) {
	if s.options.Guard.LeftClosed(g) {
		return 0
	}
	_ = s.options.Guard.Do(g, "reading the file's header", func() (err error) {
		index, _, err = File{Path: s.path(g), Group: g}.Applied()
		return err
	})
	return index
}

// SetAsideIfForeign renames the file of g if it is another cluster's or group's, as a new machine
// would. Call it before you conclude anything from the name of a file that has no machine.
func (s *Store) SetAsideIfForeign(g flotilla.GroupID) error {
	return s.SetAsideUnlessWrittenBy(g, func(string) bool { return true })
}

// SetAsideUnlessWrittenBy is SetAsideIfForeign, but also renames a file whose last writer (see
// SetWriter) isOwn does not accept. That of an earlier release is "".
func (s *Store) SetAsideUnlessWrittenBy(g flotilla.GroupID, isOwn func(start string) bool) error {
	if s.options.Guard.LeftClosed(g) {
		return nil
	}
	s.createMu.Lock()
	defer s.createMu.Unlock()
	return s.options.Guard.Do(g, "reading the file's header", func() error {
		f := File{Path: s.path(g), Group: g, cluster: s.cluster}
		err := f.inspect(func(d *draft) error {
			if isOwn(d.writer) {
				return nil
			}
			own := fileOwner{s.cluster, g}
			return &foreignError{path: f.Path, found: own, want: own}
		})
		foreign, isForeign := errors.AsType[*foreignError](err)
		if !isForeign {
			return nil
		}
		applied, _, _ := f.Applied() // It only goes into the new name.
		return s.setAsideForeign(foreign, int64(applied))
	})
}

// DropLeftovers removes the unused files of g, because of which Leftovers lists the group.
// replacement is the group's machine, which must have caught up with the group. It is nil if the
// keyspace has left this node, and then the group's regular file is removed too.
//
// DropLeftovers removes nothing and returns ErrClosed if the store is closed, if the group has
// another machine by now, or if replacement has failed.
func (s *Store) DropLeftovers(g flotilla.GroupID, replacement *Machine) error {
	paths := []string{s.path(g) + damagedAgainSuffix, s.path(g) + damagedSuffix}
	if replacement == nil {
		paths = append(paths, s.path(g))
	} else if err := replacement.Flush(); err != nil {
		return err
	}

	s.createMu.Lock()
	defer s.createMu.Unlock()
	if s.closed || s.Lookup(g) != replacement || (replacement != nil && replacement.failure() != nil) {
		return ErrClosed
	}

	for _, path := range paths {
		if err := removeFile(path); err != nil {
			return err
		}
	}

	delete(s.incoherent, g)
	delete(s.leftovers, g)
	if replacement == nil {
		s.setSuspect(g, nil)
	}
	return nil
}
