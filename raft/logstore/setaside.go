package logstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

// A group whose log is damaged is quarantined, which takes it out of service. The store then
// removes old files even if they hold entries of that group. But the group may have lost just one
// entry, and this may be its last replica (internal/host/replica/DESIGN.md#repair-from-peers). So
// each of the log's files is set aside for manual recovery, as a hard link with the suffix ".bad",
// which outlives the removal. The links are removed once the logs of all quarantined groups have
// been dropped. The log of a last replica is never dropped, so its files stay.
//
// A link can fail, as on a full disk. Until all links are durable, the store removes no segment,
// and tries again with each commit. That costs no space at first, since a link would keep the file
// too. But if links never work, the log grows until the quarantined groups are dropped.

// linkDamagedFiles sets aside the file of each of segments and each unreadable file, with their
// journals.
func (s *Store) linkDamagedFiles(segments []*segment) {
	w := &s.writer
	w.hasDamagedLinks = true
	w.awaitingLinks = append(w.awaitingLinks, w.unreadable...)
	for _, seg := range segments {
		w.awaitingLinks = append(w.awaitingLinks, seg.path)
	}
	s.linkOrReport()
}

// linkOrReport makes the awaited links, and emits an event if that fails.
func (s *Store) linkOrReport() {
	if err := s.makeAwaitedLinks(); err != nil {
		err = fmt.Errorf("%w; the log removes no old file until that works", err)
		s.opts.Events(HousekeepingFailed{What: "set damaged files aside", Err: err})
	}
}

// makeAwaitedLinks durably links the files in s.writer.awaitingLinks, if there are any. It begins
// with the newest, because a recovery takes no file that is newer than all links.
func (s *Store) makeAwaitedLinks() error {
	w := &s.writer
	if len(w.awaitingLinks) == 0 {
		return nil
	}
	for _, boltFile := range slices.Backward(w.awaitingLinks) {
		for _, path := range []string{boltFile, journalPath(boltFile)} {
			if err := s.opts.files.link(path, path+badSuffix); err != nil && !errors.Is(err, os.ErrNotExist) {
				return err
			}
		}
	}
	if err := s.opts.files.syncDir(s.opts.Dir); err != nil {
		return err
	}
	w.awaitingLinks = nil
	return nil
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
	s.writer.awaitingLinks = nil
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
