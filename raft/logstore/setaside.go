package logstore

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
)

// A group whose log is damaged is quarantined, which takes it out of service. The store then
// removes old files even if they hold entries of that group. But the group may have lost just one
// entry, and this may be its last replica (ADR 0007). So each of the log's files is set aside for
// manual recovery, as a hard link with the suffix ".bad", which outlives the removal. The links are
// removed once the logs of all quarantined groups have been dropped. The log of a last replica is
// never dropped, so its files stay.

// linkDamagedFiles sets aside the file of each of segments and each unreadable file, with their
// journals.
func (s *Store) linkDamagedFiles(segments []*segment) {
	s.writer.hasDamagedLinks = true
	paths := slices.Clone(s.writer.unreadable)
	for _, seg := range segments {
		paths = append(paths, seg.path)
	}
	var errs []error
	for _, path := range paths {
		errs = append(errs, s.opts.files.link(path, path+badSuffix))
		err := s.opts.files.link(journalPath(path), journalPath(path)+badSuffix)
		if !errors.Is(err, os.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	if err := errors.Join(append(errs, s.opts.files.syncDir(s.opts.Dir))...); err != nil {
		s.opts.Events(HousekeepingFailed{What: "set damaged files aside", Err: err})
	}
}

// removeDamagedLinks removes the links and the unreadable files, if no group is quarantined. Every
// group then has its whole log in the segments.
func (s *Store) removeDamagedLinks() {
	if !s.writer.hasDamagedLinks {
		return
	}
	for _, g := range s.mu.groups {
		if g.quarantineErr() != nil {
			return
		}
	}

	s.writer.hasDamagedLinks = false
	names, err := s.opts.files.list(s.opts.Dir)
	var paths []string
	for _, name := range names {
		path := filepath.Join(s.opts.Dir, name)
		isUnreadable := slices.ContainsFunc(s.writer.unreadable, func(file string) bool {
			return path == file || path == journalPath(file)
		})
		if isUnreadable || filepath.Ext(name) == badSuffix {
			paths = append(paths, path)
		}
	}
	s.writer.unreadable = nil

	err = errors.Join(err, s.removeAll(paths))
	if err != nil { // the next start tries again
		s.opts.Events(HousekeepingFailed{What: "remove what was set aside", Err: err})
	}
}
